"""The record of a plug-in's source code, which is stored in the trial."""

import re

from msgspec import Struct

HASH_DIGITS = 8
"""Number of hexadecimal digits of the source hash in a pinned name."""

PINNED_NAME_PATTERN = rf"[A-Za-z_]\w*@[0-9a-f]{{{HASH_DIGITS}}}"
"""Pattern of a plug-in's pinned name, which trials use: its name and source hash, as in
``my_sgd@3fa2c17b``. A study refers to it by location, as in ``mine.py:my_sgd``."""

TEXT_HASH = re.compile(r"[0-9a-f]{64}")
"""The hash that replaces a text in a stored trial; see `source_store`."""


class PluginSource(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The file or module that defines a plug-in.

    Attributes
    ----------
    place : str
        Absolute file path or dotted module name at the time the study was read.
    text : str
        The source code at that time, or its `TEXT_HASH`.
    imports : dict of str to str, or None
        SHA-256 hash of each other user module that it imports, by name. None in trials
        from versions that did not record them.
    siblings : dict of str to str
        The source of these modules, by their path from the folder of the plug-in's
        file. The paths are absolute if the plug-in is a module.
    paths : dict of str to str
        The key in `siblings` of each module whose name does not follow from its path.
    """

    place: str
    text: str
    imports: dict[str, str] | None = None
    siblings: dict[str, str] = {}
    paths: dict[str, str] = {}

    @property
    def is_hashed(self) -> bool:
        """Whether `text` and `siblings` have hashes in place of the code."""
        return TEXT_HASH.fullmatch(self.text) is not None

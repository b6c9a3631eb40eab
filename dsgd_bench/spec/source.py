"""Code of the user's own that a trial runs: its text travels with the trial."""

from msgspec import Struct

DIGITS = 8
"""Hexadecimal digits of a hash that tell one text from another."""

PINNED = rf"[A-Za-z_]\w*@[0-9a-f]{{{DIGITS}}}"
"""Pattern of what own code is called in a trial: its name, and the text it stands in,
as ``my_sgd@3fa2c17b``. A study names it by its place, as ``mine.py:my_sgd``."""


class Source(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A file, or a module of a package, that own code stands in.

    Attributes
    ----------
    place : str
        Where it lay when the study was read: the whole path of a file, or the dotted
        name of a module.
    text : str
        What it said.
    imports : dict of str to str, or None
        SHA-256 hash of each other module of the user's that it imports, by name;
        None in trials of versions that did not record them.
    """

    place: str
    text: str
    imports: dict[str, str] | None = None

"""The rule for what may leave the user's folder: no secret, and no error message.

The report's files, bundles and archives pass their settings through `redact_settings`,
and have `ERROR_WITHHELD` in place of an error message, which can quote anything that a
program knew. Unless the user keeps names, `config.own_arguments` numbers the texts that
are passed to the user's code, and absolute paths and logins are redacted.

Every function is deterministic and idempotent, so a redacted value can be compared with
an original by redacting both.
"""

import hashlib
import re
from collections.abc import Callable, Mapping
from functools import lru_cache, partial
from typing import Any

from dsgd_bench.io.omission_reason import FAILURE_CAUSE, OmissionReason

WITHHELD = "(withheld)"
"""Placeholder for a value that is not published."""

NUMBERED_TEXT = re.compile(r"withheld-\d+")
"""Pattern of the placeholder for a text argument."""

ERROR_WITHHELD = "the error message is not published"

MIN_SECRET_NUMBER = 1000
"""A smaller integer is published under any name, as in ``pad_token = 0``."""

_SECRET_NAME = re.compile(
    r"(?:^|_)(?:secrets?|pass(?:word|wd|phrase)s?|credentials?|api_?keys?)(?:_|$)"
    r"|(?:(?:^|_)(?:keys?|key_id|pass|pwd|pat|auth|bearer|cookies?|jwt|login|signature)"
    r"|token|secret|password|authorization|(?:api|access|private|license)key)_?\d*$"
)
_FIELD_NAME = re.compile(
    r"(?:^|_)(?:audio|class|column|data|features?|group|images?|index|inputs?|labels?"
    r"|loss|mask|metric|outputs?|sort|split|targets?|text)_keys?$"
)
"""Settings whose "key" is that of a dictionary, such as ``label_key``."""

_SECRET_VALUE = re.compile(
    r"\b(?:(?:hf|gh[opsur]|github_pat)_|(?:sk|glpat|xox[abp])-)[\w-]{20}"
    r"|\bAKIA[A-Z0-9]{16}|\bBearer \S|PRIVATE KEY-----"
    r"|^[\w.-]+:[^\s/@]+@[\w-]+(?:[./]|:\d)"
)
"""Access tokens of common services, and ``user:password@host`` without a scheme."""

_NAME_IN_TEXT = re.compile(r"""(?<![\w.-])(?:([\w.-]+)(?: ?=|: |["']:)|(--[\w.-]+) )""")
"""The name of a value in a connection string, in JSON or on a command line."""

_FILE_NAME = re.compile(
    r"[^/]+\.(?:py|h5|hdf5|csv|tsv|txt|dat|json|toml|np[yz]|pth?|bin|(?:lib)?svm|edges"
    r"|edgelist|parquet|gz|bz2|xz|zip|so(?:\.\d+)*)(?::\w+)?",
    re.IGNORECASE,
)
"""File names kept at the end of a path; any other name may be a user's directory."""

_URL = re.compile(r"\b[a-zA-Z][\w+.-]{0,30}://\S+")
_URL_LOGIN = re.compile(r"(?<=://)\S+(?=@)")
_URL_QUERY = re.compile(r"[?#]\S*")
_PATH_START = r"(?:~[\w.-]*)?/"
_PATH_SETTING = re.compile(rf"((?:[\w@-]+:)*)({_PATH_START}.+)", re.DOTALL)
_WORD = r"""[^\s:,;'"()\\/]"""
_PATH_IN_TEXT = re.compile(
    rf"""(?<=['"]){_PATH_START}[^\n:'"\\/]+/[^\n:,'"\\]*(?=['"])"""
    rf"|(?<![\w.~/)\]-]){_PATH_START}{_WORD}+(?:/{_WORD}*)+"
    # The name of a folder may have several words, but "2 Gbit/s" is no path.
    rf"(?:(?: (?!-)\(?{_WORD}+\)?){{1,3}}(?:/(?!s\b){_WORD}+)+)*"
)
"""An absolute path with a folder, either in quotes or as part of a sentence."""

_SYSTEM_PATH = re.compile(r"/dev/shm\W*|/(?:proc|sys)/.*")
_LOGIN = re.compile(r"(?<![\w.-])[\w.-]+@[A-Za-z][\w.-]*")


def redact_path(path: str) -> str:
    """Replace the directory of a path by a hash: ``dir-3fa2c17b/train.csv``.

    The hash keeps files of the same name in different directories distinct.
    """
    directory, _, name = path.rpartition("/")
    if _FILE_NAME.fullmatch(name):
        return f"dir-{_short_hash(directory)}/{name}"
    return f"dir-{_short_hash(path)}"


def redact_paths(text: str) -> str:
    """Apply `redact_path` to the absolute paths in a text, except the kernel's."""

    def redact(path: re.Match[str]) -> str:
        return path[0] if _SYSTEM_PATH.fullmatch(path[0]) else redact_path(path[0])

    return _PATH_IN_TEXT.sub(redact, text) if "/" in text else text


def redact_url_logins(text: str) -> str:
    """Replace the ``user:password`` of every URL in a text by `WITHHELD`."""
    return _URL_LOGIN.sub(WITHHELD, text)


def redact_credentials(text: str) -> str:
    """Remove the login and the query string of every URL in a text."""
    return _URL.sub(lambda url: _URL_QUERY.sub("", redact_url_logins(url[0])), text)


def redact_text(text: str, *, keep_names: bool = False) -> str:
    """Redact a message: URL credentials, absolute paths and ``user@host``.

    With `keep_names`, only credentials are removed.
    """
    text = redact_credentials(text)
    if keep_names:
        return text
    return _LOGIN.sub(WITHHELD, redact_paths(text))


@lru_cache(maxsize=1024)
def is_secret_name(name: str) -> bool:
    """Return whether a setting, or a table that contains it, is named like a secret.

    It errs towards withholding, so it does not show that a setting has no effect.
    """
    words = re.sub(r"(?<=[a-z])(?=[A-Z])|-", "_", name).lower()
    for part in words.split("."):
        if _SECRET_NAME.search(part) and not _FIELD_NAME.search(part):
            return True
    return False


def redact_setting(name: str, value: str, *, keep_names: bool = False) -> str:
    """Redact the value of a study setting, which may be a secret, a URL or a path.

    With `keep_names`, only secrets and credentials are removed.
    """
    value = redact_credentials(value)
    if value and (is_secret_name(name) or _contains_secret(value)):
        return WITHHELD
    if keep_names:
        return value
    path = _PATH_SETTING.fullmatch(value)
    if path is None or (_URL.match(value) and not value.startswith("file:")):
        return redact_paths(value)
    return path[1] + redact_path(path[2])


def redact_settings(
    value: Any,
    name: str = "",
    *,
    keep_names: bool = False,
    number: Callable[[str, str], str] | None = None,
) -> Any:
    """Apply `redact_setting` to a value, or to all keys and values of nested tables.

    `number` first gets the dotted name of each text, and the text, and may replace it.
    """
    redact = partial(redact_settings, keep_names=keep_names, number=number)
    if isinstance(value, str):
        text = number(name, value) if number else value
        return redact_setting(name, text, keep_names=keep_names)
    if isinstance(value, Mapping):
        table = {}
        for key, item in value.items():
            setting = f"{name}.{key}"
            if key in ("path", "first_path") and "setting" in value:  # a `PathAlias`
                setting = str(value["setting"])
            published_key = redact_setting("", key, keep_names=keep_names)
            table[published_key] = redact(item, setting)
        return table
    if isinstance(value, list | tuple):
        items = [redact(item, name) for item in value]
        return tuple(items) if isinstance(value, tuple) else items
    if isinstance(value, int) and value >= MIN_SECRET_NUMBER and is_secret_name(name):
        return WITHHELD
    return value


def withhold_error(reason: OmissionReason) -> OmissionReason:
    """Return the reason for an omitted trial, without the error of a failed run."""
    if reason.cause != FAILURE_CAUSE:
        return reason
    return OmissionReason.create(FAILURE_CAUSE, f"its run failed ({ERROR_WITHHELD})")


def _contains_secret(text: str) -> bool:
    names = [match[1] or match[2] for match in _NAME_IN_TEXT.finditer(text)]
    return bool(_SECRET_VALUE.search(text)) or any(map(is_secret_name, names))


def _short_hash(text: str) -> str:
    return hashlib.sha256(text.encode(errors="replace")).hexdigest()[:8]

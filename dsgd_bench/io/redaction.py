"""Redaction of directories, URL credentials and logins in text that is published.

Every function is deterministic and idempotent, so a redacted value can be compared with
an original by redacting both.
"""

import hashlib
import re

WITHHELD = "(withheld)"
"""Placeholder for a value that is not published."""

SECRET_SETTING = re.compile(
    r"(?:^|[._-])(?:token|secret|pass(?:word|wd|phrase)|credentials?|auth|cookie|jwt"
    r"|(?:api|access|private|license)_?key)$",
    re.IGNORECASE,
)
"""Names of study settings whose text is a secret, such as a plug-in's ``hf_token``."""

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


def redact_setting(name: str, value: str, *, keep_names: bool = False) -> str:
    """Redact the value of a study setting, which may be a secret, a URL or a path.

    With `keep_names`, only secrets and credentials are removed.
    """
    if value and SECRET_SETTING.search(name):
        return WITHHELD
    value = redact_credentials(value)
    if keep_names:
        return value
    path = _PATH_SETTING.fullmatch(value)
    if path is None or (_URL.match(value) and not value.startswith("file:")):
        return redact_paths(value)
    return path[1] + redact_path(path[2])


def _short_hash(text: str) -> str:
    return hashlib.sha256(text.encode(errors="replace")).hexdigest()[:8]

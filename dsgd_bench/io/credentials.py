"""Recognition of the credentials that can change without repeating a trial.

`redaction` errs towards withholding. This module errs the other way, because settings
such as ``pad_token`` and ``sort_key`` change a loss.
"""

import re

from dsgd_bench.io.redaction import redact_url_logins

_NAME = re.compile(
    r"(?:token|secret|pass(?:word|wd|phrase)|credentials?|netrc"
    r"|(?:api|access|private|secret|license|wandb)[_-]?key(?:_id)?)$",
    re.IGNORECASE,
)

_VOCABULARY_TOKEN = re.compile(
    r"(?:pad|padding|[bes]os|eo[td]|unk|sep|cls|mask|start|end|stop|first|last|max|min"
    r"|per|special|image|blank|ignore)[_-]?token$",
    re.IGNORECASE,
)

_RANDOM_KEY = re.compile(r"(?=.*\d)(?=.*[A-Za-z])[\w+/=-]{20,}")

_ASSIGNMENT = re.compile(
    r"""(?:^[ \t]*(?:export[ \t]+)?|(?<=[{,])\s*(?="))["']?(?P<name>[\w.-]+)["']?"""
    r"""[ \t]*[=:][ \t]*(?P<value>"[^"\n]*"|[^\s,}]*),?[ \t]*\n?""",
    re.MULTILINE,
)
"""A setting in a file of variables, or in JSON, TOML, YAML or INI."""


def is_credential(name: str, value: str = "") -> bool:
    """Return whether a setting, a variable or a file only grants access."""
    if name.lower().endswith("key") and _RANDOM_KEY.fullmatch(value):
        return True
    return bool(_NAME.search(name)) and not _VOCABULARY_TOKEN.search(name)


def remove_credentials(text: str) -> str:
    """Return the text of a settings file without its credentials."""

    def remove(match: re.Match[str]) -> str:
        value = match["value"].strip("\"'")
        is_secret = is_credential(match["name"], value) and not value.isdigit()
        return "" if is_secret else match[0]

    return redact_url_logins(_ASSIGNMENT.sub(remove, text))

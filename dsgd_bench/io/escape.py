"""Escaping of untrusted text for terminals, Markdown, HTML and CSV.

File names, strings from a configuration or a trace, and messages of other programs may
contain line breaks, terminal escape sequences, bidirectional control characters, or
markup. All such text must pass through the function for its output format. JSON output
is safe to display, because non-ASCII characters are escaped, but needs `valid_utf8` so
that other parsers can read it.

In CSV, text that begins with ``=``, ``+``, ``-`` or ``@`` gets a leading apostrophe, so
that a spreadsheet does not evaluate it. Markdown and HTML are the formats of the
report, which users hand on, so absolute paths are redacted there.
"""

import json
import re
import unicodedata
from typing import Any

from dsgd_bench.io.redaction import redact_paths

INVISIBLE_CATEGORIES = {"Cc", "Cf", "Co", "Cs", "Zl", "Zp"}
"""Unicode categories that are invisible or disturb the layout: control, format and
private-use characters, surrogates, and line and paragraph separators."""

FORMULA_PREFIXES = ("=", "+", "-", "@")
"""Leading characters that make a spreadsheet treat a cell as a formula."""

_MARKDOWN = re.compile(r"[\\`*~|$]|(?<!\w)_|_(?!\w)|(?<=\])\(")
"""Inline Markdown syntax. An underscore inside a word is not markup, and brackets form
a link only if a parenthesis follows."""

_FIELD_SEPARATORS = re.compile(r"[\s,\[\]]+")
"""Field separators in machine-readable lines."""


def printable(text: str) -> str:
    r"""Return `text` on one line, with invisible characters escaped as in ``\x1b``."""
    if text.isprintable():
        return text
    return "".join(map(_escape_character, text))


def token(text: str) -> str:
    """Return `text` as a machine-readable token without spaces, brackets or commas."""
    return printable(_FIELD_SEPARATORS.sub("_", text))


def markdown(text: str) -> str:
    """Escape `text` so that Markdown renders it literally, without HTML or links."""
    escaped = printable(redact_paths(text)).replace("&", "&amp;").replace("<", "&lt;")
    return _MARKDOWN.sub(lambda match: "\\" + match[0], escaped)


def html(text: str) -> str:
    """Escape `text` for HTML element content or an attribute value."""
    import html as markup  # deferred: it loads large tables, and ranks write no HTML

    is_image = text.startswith("data:image/")
    return markup.escape(printable(text if is_image else redact_paths(text)))


def csv_cell(value: Any) -> Any:
    """Escape a CSV cell against formula injection; non-strings are left unchanged.

    A string that starts like a formula is prefixed with an apostrophe, following OWASP.
    """
    if not isinstance(value, str):
        return value
    text = printable(value)
    return f"'{text}" if text.startswith(FORMULA_PREFIXES) else text


def valid_utf8(value: Any) -> Any:
    """Return a JSON-compatible value with each invalid UTF-8 byte replaced by ``?``.

    Python represents such bytes in paths and environment variables as lone surrogates,
    which other JSON parsers, including msgspec, reject.
    """
    text = json.dumps(value, ensure_ascii=False)
    return json.loads(text.encode("utf-8", errors="replace"))


def _escape_character(character: str) -> str:
    if unicodedata.category(character) not in INVISIBLE_CATEGORIES:
        return character
    return character.encode("unicode_escape").decode("ascii")

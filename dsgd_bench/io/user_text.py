"""Reading of user-written text and TOML files, with limits on size and nesting depth.

Error messages are phrased to be appended to the file name, as in "is UTF-16: save it as
UTF-8".
"""

import codecs
import errno
import os
import re
import select
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import files

LIMIT = 2**20
"""Maximum size of a configuration file in bytes, far above any handwritten one."""

SILENCE = 10.0
"""Seconds without data after which reading from a pipe times out."""

DEEPEST = 20
"""Maximum nesting depth of tables and lists; built-in keys need at most five levels."""

LONGEST_KEY = 200
"""Maximum length of a key, in characters."""

MARKS = (  # UTF-32 first, because its little-endian BOM starts with UTF-16's
    (codecs.BOM_UTF32_LE, "UTF-32"),
    (codecs.BOM_UTF32_BE, "UTF-32"),
    (codecs.BOM_UTF16_LE, "UTF-16"),
    (codecs.BOM_UTF16_BE, "UTF-16"),
)

LONG_NUMBER = re.compile(r"[0-9][0-9_]{4299}")
"""Pattern of a number at Python's digit limit for converting a string to an integer."""

SURROGATE = re.compile("[\ud800-\udfff]")
"""Surrogate code points, which Python uses to represent bytes that are not UTF-8."""

DEEP = re.compile(r"(?:[\[{]\s*(?:[\w.\"-]+\s*=\s*)?){50}")
"""Pattern of fifty nested brackets."""

HEADER = re.compile(r"^[ \t]*\[+([^\[\]\n]+)\]+[ \t]*$", re.MULTILINE)
KEY = re.compile(r"^[ \t]*([^\s=#\[\]]+)[ \t]*=", re.MULTILINE)


def read(path: Path, *, limit: int = LIMIT) -> str:
    """Return the text of a regular file, or of an anonymous pipe from the shell.

    Raises
    ------
    ConfigError
        If the file cannot be read, is too large, or is not UTF-8 text.
    """
    return decode(_content(path, limit))


def read_data(path: Path, *, limit: int = LIMIT) -> str:
    """Return the text of a UTF-8 file that may be compressed with gzip, bzip2 or xz.

    Raises
    ------
    ConfigError
        As `read`; `limit` also applies after decompression.
    """
    return decode(_unpacked(path, limit))


def read_export(path: Path, *, limit: int = LIMIT) -> str:
    """Return the text of a table, which may also be UTF-16, UTF-32 or Windows-1252.

    Numbers and separators are ASCII in other code pages too, so decoding those as
    Windows-1252 only changes the spelling of names.

    Raises
    ------
    ConfigError
        As `read_data`.
    """
    content = _unpacked(path, limit)
    encoding = next((name for mark, name in MARKS if content.startswith(mark)), "")
    if encoding:
        content = content.decode(encoding, errors="replace").encode()
    try:
        text = decode(content)
    except ConfigError:
        if b"\0" in content or _binary_type(content):
            raise
        text = content.removeprefix(codecs.BOM_UTF8).decode("cp1252", errors="replace")
    return text.replace("\ufeff", "")  # concatenated files have several BOMs


def _content(path: Path, limit: int) -> bytes:
    try:
        pipe = path.is_fifo() and path.resolve().name.startswith("pipe:[")
        return _drained(path, limit) if pipe else files.read_bytes(path, limit=limit)
    except OSError as error:
        raise ConfigError(f"cannot be read: {error.strerror or error}") from None
    except ValueError as error:  # the path contains a NUL character
        raise ConfigError(f"cannot be read: {error}") from None


def _unpacked(path: Path, limit: int) -> bytes:
    from dsgd_bench.io import file_types  # most ranks never need it

    return file_types.decompress(_content(path, limit), limit)


def _binary_type(content: bytes) -> str:
    from dsgd_bench.io import file_types  # most ranks never need it

    return file_types.describe(content)


def is_there(path: Path) -> bool:
    """Return whether `path` exists, treating an invalid path as missing."""
    with suppress(OSError, ValueError):  # too long, or a NUL character in it
        return path.exists()
    return False


def decode(content: bytes) -> str:
    """Decode UTF-8 content, dropping a leading byte order mark.

    Raises
    ------
    ConfigError
        If the content is binary, is in another encoding, or contains NUL.
    """
    for mark, name in MARKS:
        if content.startswith(mark):
            raise ConfigError(f"is {name}: save it as UTF-8")
    try:
        text = content.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        if binary := _binary_type(content):
            raise ConfigError(binary) from None
        before = error.object[: error.start].decode("utf-8", errors="replace")
        byte = error.object[error.start]
        raise ConfigError(
            f"is not UTF-8 at {_place(before)} (byte 0x{byte:02x}): save it as UTF-8"
        ) from None
    before, nul, _ = text.partition("\0")
    if nul and (binary := _binary_type(content)):
        raise ConfigError(binary)
    if nul and 4 * text.count("\0") > len(text):
        raise ConfigError(
            "has a NUL in every other byte, like UTF-16: save it as UTF-8"
        )
    if nul:
        raise ConfigError(f"has a NUL character at {_place(before)}: remove it")
    return text


def is_utf_8(text: str) -> bool:
    """Return whether an argument or file name from the OS was valid UTF-8."""
    return not SURROGATE.search(text)


def toml(text: str) -> dict[str, Any]:
    """Parse TOML text into a table.

    Raises
    ------
    ConfigError
        If the text is not UTF-8 or not valid TOML, has an integer with too many digits,
        or is nested too deeply.
    """
    import tomllib  # ranks read no TOML

    if not is_utf_8(text):
        raise ConfigError("is not UTF-8")
    try:
        table = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f"is not TOML: {error}{_toml_hint(text, error)}") from None
    except ValueError:  # Python's limit on the digits of an integer
        raise ConfigError(
            f"has a number with thousands of digits{_found(LONG_NUMBER, text)}: use "
            "fewer than 20"
        ) from None
    except RecursionError:
        raise _deep(_found(DEEP, text)) from None
    return flat(table)


def _toml_hint(text: str, error: Exception) -> str:
    """Return the fix for a syntax error that an editor or a locale has caused."""
    if "\r" in text.replace("\r\n", ""):
        return "; lines end in a bare carriage return: save it with LF or CRLF"
    number = str(error).rpartition("(at line ")[2].partition(",")[0]
    line = text.split("\n")[int(number) - 1 if number.isdecimal() else -1]
    code = line.partition("#")[0].strip(" \t\r")
    value = code.partition("=")[2].strip()
    if code.startswith("```"):
        return "; remove the Markdown code fence"
    if value.count(",") == 1 and value.replace(",", "").replace("e-", "").isdecimal():
        return "; write numbers with a decimal point and no thousands separator"
    if "\\" in value and value.startswith('"'):
        return "; write a path with / or in single quotes"
    unquoted = "".join(code.replace("'", '"').split('"')[::2])
    if foreign := next((char for char in unquoted if not char.isascii()), ""):
        import unicodedata

        name = unicodedata.name(foreign, "unnamed").lower()
        return (
            f"; the line has U+{ord(foreign):04X} ({name}) outside quotes: use plain "
            "spaces, quotes and hyphens"
        )
    return ""


def flat(table: dict[str, Any]) -> dict[str, Any]:
    """Return a table unchanged after checking its nesting depth and key lengths.

    Raises
    ------
    ConfigError
        If the depth exceeds `DEEPEST`, or a key is longer than `LONGEST_KEY`.
    """
    for names, depth in _walk(table):
        if depth > DEEPEST:
            raise _deep(f" in {'.'.join(names[:3])}")
        if names and len(names[-1]) > LONGEST_KEY:
            raise ConfigError(
                f"has a key of {len(names[-1])} characters, {names[-1][:20]}...: use "
                f"at most {LONGEST_KEY}"
            )
    return table


def _deep(where: str) -> ConfigError:
    return ConfigError(
        f"has values nested more than {DEEPEST} levels deep{where}: reduce the nesting"
    )


def _walk(table: dict[str, Any]) -> Iterator[tuple[tuple[str, ...], int]]:
    """Yield the key path and depth of every table and list, without recursion."""
    left: list[tuple[tuple[str, ...], int, Any]] = [((), 0, table)]
    while left:
        names, depth, value = left.pop()
        yield names, depth
        if depth > DEEPEST:
            return
        items = value.items() if isinstance(value, dict) else ((None, v) for v in value)
        for key, item in items:
            inner = names if key is None else (*names, key)
            if isinstance(item, dict | list):
                left.append((inner, depth + 1, item))
            elif key is not None and len(key) > LONGEST_KEY:
                yield inner, depth


def _found(pattern: re.Pattern[str], text: str) -> str:
    """Describe the key and line at which a pattern first matches; empty if none."""
    match = pattern.search(text)
    if match is None:
        return ""
    before = text[: match.start() + 1]
    keys, headers = list(KEY.finditer(before)), list(HEADER.finditer(before))
    names = [found[-1][1].strip()[:LONGEST_KEY] for found in (headers, keys) if found]
    key = f" in {'.'.join(names)}" if names else ""
    return f"{key} at line {_line(before)}"


def _place(before: str) -> str:
    column = len(before.rpartition("\n")[2]) + 1
    return f"line {_line(before)}, column {column}"


def _line(before: str) -> int:
    return before.count("\n") + 1


def _drained(path: Path, limit: int) -> bytes:
    """Read from a pipe until all its writers have closed it."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        poll = select.poll()
        poll.register(descriptor, select.POLLIN)
        content = b""
        while poll.poll(1e3 * SILENCE):
            piece = os.read(descriptor, limit + 1 - len(content))
            content += piece
            if len(content) > limit:
                raise OSError(errno.EFBIG, f"it has more than {limit} bytes", str(path))
            if not piece:
                return content
    finally:
        os.close(descriptor)
    raise OSError(errno.ETIMEDOUT, f"no data received for {SILENCE:g} s", str(path))

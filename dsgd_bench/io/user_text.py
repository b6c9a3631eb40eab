"""Reading of user-written text and TOML files, with limits on size and nesting depth.

Error messages are phrased to be appended to the file name, as in "is not UTF-8:
save it as UTF-8".
"""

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

MAX_FILE_BYTES = 2**20
"""Maximum size of a study, machine or list file, far above any handwritten one."""

PIPE_TIMEOUT_SECONDS = 10.0
"""Seconds without data after which reading from a pipe times out."""

MAX_DEPTH = 20
"""Maximum nesting depth of tables and lists; built-in keys need at most five levels."""

MAX_KEY_LENGTH = 200
"""Maximum length of a key, in characters."""

LONG_NUMBER = re.compile(r"[0-9][0-9_]{4299}")
"""Pattern of a number at Python's digit limit for converting a string to an integer."""

SURROGATE = re.compile("[\ud800-\udfff]")
"""Surrogate code points, which Python uses to represent bytes that are not UTF-8."""

DEEP_NESTING = re.compile(r"(?:[\[{]\s*(?:[\w.\"-]+\s*=\s*)?){50}")
"""Pattern of fifty nested brackets."""

TOML_HEADER = re.compile(r"^[ \t]*\[+([^\[\]\n]+)\]+[ \t]*$", re.MULTILINE)
TOML_KEY = re.compile(r"^[ \t]*([^\s=#\[\]]+)[ \t]*=", re.MULTILINE)


def read(path: Path, *, limit: int = MAX_FILE_BYTES) -> str:
    """Return the text of a regular file, or of an anonymous pipe from the shell.

    Raises
    ------
    ConfigError
        If the file cannot be read, is too large, or is not UTF-8 text.
    """
    return decode(_read_bytes(path, limit))


def read_data(path: Path, *, limit: int = MAX_FILE_BYTES) -> str:
    """Return the text of a UTF-8 file that may be compressed with gzip, bzip2 or xz.

    Raises
    ------
    ConfigError
        As `read`; `limit` also applies after decompression.
    """
    return decode(read_decompressed(path, limit))


def read_export(path: Path, *, limit: int = MAX_FILE_BYTES) -> str:
    """Return the text of a table or log, which may be several files in one.

    Raises
    ------
    ConfigError
        As `read_data`.
    """
    return read_data(path, limit=limit).replace("\ufeff", "")  # each may have a BOM


def _read_bytes(path: Path, limit: int) -> bytes:
    try:
        pipe = path.is_fifo() and path.resolve().name.startswith("pipe:[")
        return _read_pipe(path, limit) if pipe else files.read_bytes(path, limit=limit)
    except OSError as error:
        raise ConfigError(f"cannot be read: {error.strerror or error}") from None
    except ValueError as error:  # the path contains a NUL character
        raise ConfigError(f"cannot be read: {error}") from None


def read_decompressed(path: Path, limit: int) -> bytes:
    """Return the bytes of a file that may be compressed; see `read_data`."""
    from dsgd_bench.io import file_types  # most ranks never need it

    return file_types.decompress(_read_bytes(path, limit), limit)


def _binary_type(content: bytes) -> str:
    from dsgd_bench.io import file_types  # most ranks never need it

    return file_types.describe(content)


def exists(path: Path) -> bool:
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
    try:
        text = content.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        if binary := _binary_type(content):
            raise ConfigError(binary) from None
        before = error.object[: error.start].decode("utf-8", errors="replace")
        byte = error.object[error.start]
        raise ConfigError(
            f"is not UTF-8 at {_format_position(before)} (byte 0x{byte:02x}): save it "
            "as UTF-8"
        ) from None
    before, nul, _ = text.partition("\0")
    if nul:  # UTF-16 without a byte order mark is often valid UTF-8
        raise ConfigError(
            _binary_type(content)
            or f"has a NUL character at {_format_position(before)}, as in UTF-16 or a "
            "damaged file: save it as UTF-8"
        )
    return text


def is_utf_8(text: str) -> bool:
    """Return whether an argument or file name from the OS was valid UTF-8."""
    return not SURROGATE.search(text)


def parse_toml(text: str) -> dict[str, Any]:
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
            "has a number with thousands of "
            f"digits{_locate_match(LONG_NUMBER, text)}: use fewer than 20"
        ) from None
    except RecursionError:
        raise _nesting_error(_locate_match(DEEP_NESTING, text)) from None
    return check_nesting(table)


def _toml_hint(text: str, error: Exception) -> str:
    """Return the fix for a syntax error that is a common mistake, or ``""``."""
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
    is_word = value[:1].isalpha() and str(error).startswith("Invalid value")
    is_boolean = value.lower() in ("true", "false")
    return (
        f"; write {value.lower()}" if is_boolean else "; put text in quotes"
    ) * is_word


def check_nesting(table: dict[str, Any]) -> dict[str, Any]:
    """Return a table unchanged after checking its nesting depth and key lengths.

    Raises
    ------
    ConfigError
        If the depth exceeds `MAX_DEPTH`, or a key is longer than `MAX_KEY_LENGTH`.
    """
    for names, depth in _walk(table):
        if depth > MAX_DEPTH:
            raise _nesting_error(f" in {'.'.join(names[:3])}")
        if names and len(names[-1]) > MAX_KEY_LENGTH:
            raise ConfigError(
                f"has a key of {len(names[-1])} characters, {names[-1][:20]}...: use "
                f"at most {MAX_KEY_LENGTH}"
            )
    return table


def _nesting_error(where: str) -> ConfigError:
    return ConfigError(
        f"has values nested more than {MAX_DEPTH} levels deep{where}: reduce the "
        "nesting"
    )


def _walk(table: dict[str, Any]) -> Iterator[tuple[tuple[str, ...], int]]:
    """Yield the key path and depth of every table and list, without recursion."""
    stack: list[tuple[tuple[str, ...], int, Any]] = [((), 0, table)]
    while stack:
        names, depth, value = stack.pop()
        yield names, depth
        if depth > MAX_DEPTH:
            return
        items = value.items() if isinstance(value, dict) else ((None, v) for v in value)
        for key, item in items:
            inner = names if key is None else (*names, key)
            if isinstance(item, dict | list):
                stack.append((inner, depth + 1, item))
            elif key is not None and len(key) > MAX_KEY_LENGTH:
                yield inner, depth


def _locate_match(pattern: re.Pattern[str], text: str) -> str:
    """Describe the key and line at which a pattern first matches; empty if none."""
    match = pattern.search(text)
    if match is None:
        return ""
    before = text[: match.start() + 1]
    keys, headers = list(TOML_KEY.finditer(before)), list(TOML_HEADER.finditer(before))
    names = [
        matches[-1][1].strip()[:MAX_KEY_LENGTH]
        for matches in (headers, keys)
        if matches
    ]
    key = f" in {'.'.join(names)}" if names else ""
    return f"{key} at line {_line_number(before)}"


def _format_position(before: str) -> str:
    column = len(before.rpartition("\n")[2]) + 1
    return f"line {_line_number(before)}, column {column}"


def _line_number(before: str) -> int:
    return before.count("\n") + 1


def _read_pipe(path: Path, limit: int) -> bytes:
    """Read from a pipe until all its writers have closed it."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        poll = select.poll()
        poll.register(descriptor, select.POLLIN)
        content = b""
        while poll.poll(1e3 * PIPE_TIMEOUT_SECONDS):
            chunk = os.read(descriptor, files.CHUNK_BYTES)
            content += chunk
            if len(content) > limit:
                raise OSError(errno.EFBIG, f"it has more than {limit} bytes", str(path))
            if not chunk:
                return content
    finally:
        os.close(descriptor)
    raise OSError(
        errno.ETIMEDOUT, f"no data received for {PIPE_TIMEOUT_SECONDS:g} s", str(path)
    )

"""Streaming of a large text table, which may be compressed and in any encoding."""

import codecs
import io
import lzma
import re
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, TextIO

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import file_types, files, user_text
from dsgd_bench.problems.datafiles import table

SCAN_BYTES = 2**20
"""Number of bytes that are checked at a time."""

MULTIBYTE = re.compile("[^\0-\x7f\ufeff\ufffd]")
"""A character that was decoded from several valid bytes of UTF-8."""

UNDEFINED_BYTE = re.compile(b"[\x81\x8d\x8f\x90\x9d]")
"""A byte that Windows-1252 does not define."""

OTHER_TEXT = {
    r"version https://git-lfs": "is a Git LFS pointer: fetch it with git lfs pull",
    r"(?i:<!doctype html|<html)": "is a web page: download the raw file",
    r'\{\s*"|\[\s*[\[{]': "is a JSON file: convert it to CSV or Parquet",
}
"""The beginning of a text that is often given in place of a table -> the error."""


def reject_other_text(head: str) -> None:
    """Raise `ConfigError` if a text has a known format that is not a table."""
    for pattern, message in OTHER_TEXT.items():
        if re.match(rf"\s*(?:{pattern})", head):
            raise ConfigError(message)


@contextmanager
def open_binary(path: Path) -> Iterator[BinaryIO]:
    """Open a data file for reading, decompressed.

    Raises
    ------
    ConfigError
        If the file cannot be read, is too large, or its compression is damaged.
    """
    try:
        if files.size(path) > table.MAX_FILE_BYTES:
            raise OSError(f"it has more than {table.MAX_FILE_BYTES} bytes")
        file = path.open("rb")
    except (OSError, ValueError) as error:  # ValueError: a NUL character in the path
        cause = getattr(error, "strerror", None) or error
        if isinstance(error, FileNotFoundError) and not path.is_absolute():
            cause = f"{cause} (a relative path starts at the working directory)"
        raise ConfigError(f"cannot be read: {cause}") from None
    with file, file_types.open_decompressed(file) as stream:
        try:
            yield stream
        except (OSError, EOFError, zlib.error, lzma.LZMAError) as error:
            fault = "cannot be read" if stream is file else "is compressed and damaged"
            raise ConfigError(f"{fault} ({error}): copy or download it again") from None


def read_chunks(stream: BinaryIO) -> Iterator[bytes]:
    """Yield the rest of a stream; raise `ConfigError` beyond the size limit."""
    size = 0
    while chunk := stream.read(SCAN_BYTES):
        table.check_unpacked_size(size := size + len(chunk))
        yield chunk


@dataclass(frozen=True)
class TextFile:
    """A text file with its encoding and an upper bound on its number of lines.

    A file `is_mixed` if it is neither UTF-8 nor Windows-1252 throughout. Only its bytes
    that are invalid in UTF-8 are then read as Windows-1252.
    """

    path: Path
    encoding: str
    max_lines: int
    is_mixed: bool = False

    @classmethod
    def scan(cls, path: Path) -> "TextFile":
        """Read a file once to find its encoding, as `user_text.read_export` does.

        Raises
        ------
        ConfigError
            As `open_binary`, or if the file is not text.
        """
        with open_binary(path) as stream:
            head = stream.read(file_types.HEAD_BYTES)
            stream.seek(0)
            marks = user_text.BYTE_ORDER_MARKS
            marked = next((name for mark, name in marks if head.startswith(mark)), "")
            decoder = codecs.getincrementaldecoder(marked or "UTF-8")("replace")
            strict, lines, encoding = codecs.getincrementaldecoder("UTF-8")(), 1, marked
            is_foreign = False  # to Windows-1252
            for chunk in read_chunks(stream):
                text = decoder.decode(chunk)
                if not (is_foreign or text.isascii()):
                    found = MULTIBYTE.search(text) or UNDEFINED_BYTE.search(chunk)
                    is_foreign = bool(found)
                if "\0" in text:
                    raise _nul_error(head, text, lines)
                lines += text.count("\n") + text.count("\r") - text.count("\r\n")
                try:
                    encoding = encoding or strict.decode(chunk)[:0]
                except UnicodeDecodeError:
                    encoding = "Windows-1252"
        if strict.getstate()[0] and not encoding:  # an incomplete last character
            encoding = "Windows-1252"
        if encoding and not marked and (binary := file_types.describe(head)):
            raise ConfigError(binary)
        if encoding and not marked and is_foreign:
            return cls(path, "UTF-8", lines, is_mixed=True)
        return cls(path, encoding or "UTF-8", lines)

    @contextmanager
    def reader(self) -> Iterator["TextReader"]:
        """Open the file at its beginning."""
        with open_binary(self.path) as stream:
            if stream.read(len(codecs.BOM_UTF8)) != codecs.BOM_UTF8:
                stream.seek(0)
            errors = user_text.LEGACY_BYTES if self.is_mixed else "replace"
            with io.TextIOWrapper(stream, self.encoding, errors) as text:
                yield TextReader(text)


class TextReader:
    """Text in which lines end in a line feed, without byte order marks."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def read_lines(self, characters: int) -> str:
        """Return about that many characters, up to the end of a line; "" at the end."""
        text = self._stream.read(characters) + self._stream.readline()
        if text and not text.endswith("\n"):
            text += "\n"
        return text.replace("\ufeff", "")  # concatenated files have several


def _nul_error(head: bytes, text: str, line: int) -> ConfigError:
    if binary := file_types.describe(head):
        return ConfigError(binary)
    if 4 * text.count("\0") > len(text):
        return ConfigError(
            "has a NUL in every other byte, like UTF-16: save it as UTF-8"
        )
    line += text.count("\n", 0, text.index("\0"))
    return ConfigError(f"has a NUL character at line {line}: remove it")

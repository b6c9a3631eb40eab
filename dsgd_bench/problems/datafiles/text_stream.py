"""Streaming of a large text table, which may be compressed and in any encoding."""

import codecs
import io
import lzma
import re
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import BinaryIO, TextIO

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import file_types, files
from dsgd_bench.io.table_layout import quote
from dsgd_bench.problems.datafiles import table

SCAN_BYTES = 2**20
"""Number of bytes that are checked at a time."""

ENCODING_REMEDY = (
    'save it as UTF-8, or set problem.encoding to its encoding, such as "cp1252" '
    '(Western European), "cp1250" (Central European), "cp1251" (Cyrillic) or "utf-16"'
)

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


def check_encoding(encoding: str) -> None:
    """Raise `ConfigError` unless Python can read a file with the codec of that name."""
    try:
        "a".encode(encoding).decode(encoding, "replace")
    except (LookupError, ValueError):
        raise ConfigError(
            f"cannot be read in the unknown encoding {quote(encoding)}: set "
            'problem.encoding to a text codec of Python, such as "cp1252" or "utf-16"'
        ) from None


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
    """A text file with its encoding and an upper bound on its number of lines."""

    path: Path
    encoding: str
    max_lines: int

    @classmethod
    def scan(cls, path: Path, encoding: str) -> "TextFile":
        """Read a file once, to check its text and to count its lines.

        Raises
        ------
        ConfigError
            As `open_binary`, or if the file is not text in that encoding.
        """
        decoder, lines = codecs.getincrementaldecoder(encoding)(), 1
        remedy = ENCODING_REMEDY
        if not codecs.lookup(encoding).name.startswith("utf-8"):
            remedy = "correct problem.encoding, or remove it if the file is UTF-8"
        with open_binary(path) as stream:
            binary = file_types.describe(stream.read(file_types.HEAD_BYTES))
            stream.seek(0)
            for chunk in chain(read_chunks(stream), [b""]):
                try:
                    text, nul, _ = decoder.decode(chunk, not chunk).partition("\0")
                except UnicodeError as error:
                    if isinstance(error, UnicodeDecodeError):
                        lines += error.object.count(b"\n", 0, error.start)
                    fault = f"is not {encoding.upper()} at line {lines}"
                    raise ConfigError(binary or f"{fault}: {remedy}") from None
                lines += text.count("\n") + text.count("\r") - text.count("\r\n")
                if nul:  # UTF-16 without a byte order mark is often valid UTF-8
                    fault = f"has a NUL character at line {lines}"
                    raise ConfigError(binary or f"{fault}: {remedy}")
        return cls(path, encoding, lines)

    @contextmanager
    def reader(self) -> Iterator["TextReader"]:
        """Open the file at its beginning."""
        with (
            open_binary(self.path) as stream,
            io.TextIOWrapper(stream, self.encoding) as text,
        ):
            yield TextReader(text)


class TextReader:
    """Text in which lines end in a line feed, without byte order marks."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def read_lines(self, characters: int) -> str:
        """Return about that many characters, up to the end of a line; "" at the end."""
        text = self._stream.read(characters) + self._stream.readline()
        text = text.replace("\ufeff", "")  # concatenated files have several
        if text and not text.endswith("\n"):
            text += "\n"
        return text

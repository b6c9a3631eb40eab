"""Line reader that feeds scikit-learn's LIBSVM parser and tracks line numbers."""

import codecs
import io
from collections.abc import Iterator
from typing import BinaryIO

from dsgd_bench.io import file_types
from dsgd_bench.io.user_numbers import ERROR_VALUES

MAX_QUOTED_CHARS = 40
"""Maximum number of characters of a line quoted in an error message."""

MAX_LINE_BYTES = 2**28
"""Maximum length of a line, after decompression."""

MAX_FILE_BYTES = 2**34
"""Maximum size of a decompressed LIBSVM file: about 32 bytes per value that fits."""


class NotTextError(Exception):
    """A file is binary, too large or not UTF-8. Callers prepend the file name."""


class LibsvmLines(io.RawIOBase):
    """A file iterator that remembers the current line for error messages.

    The file may be compressed, begin with a byte order mark, and use any line endings.

    Attributes
    ----------
    number : int
        Number of the most recently read line, or 0 before the first.
    """

    def __init__(self, file: BinaryIO) -> None:
        super().__init__()
        self._file = file_types.open_decompressed(file)
        self.number, self.line = 0, b""

    def __iter__(self) -> Iterator[bytes]:
        """Yield the lines.

        Raises
        ------
        NotTextError
            If the file is not text in an ASCII-compatible encoding, or is too large.
        ValueError
            If a line has a spreadsheet error value, which would parse as a comment.
        """
        head = self._file.read(file_types.HEAD_BYTES)
        if kind := file_types.describe(head):
            raise NotTextError(kind)

        self._file.seek(0)
        size = 0
        while piece := self._file.readline(MAX_LINE_BYTES + 1):
            size += len(piece)
            if len(piece) > MAX_LINE_BYTES or size > MAX_FILE_BYTES:
                raise NotTextError(
                    f"has a line of more than {MAX_LINE_BYTES} bytes, or more than "
                    f"{MAX_FILE_BYTES} bytes in total: shorten it"
                )
            for line in piece.removeprefix(codecs.BOM_UTF8).splitlines():
                self.number, self.line = self.number + 1, line
                if (start := line.find(b"#")) >= 0:
                    word = line[start:].split()[0].decode(errors="replace")
                    if word in ERROR_VALUES:
                        raise ValueError(f"{word} is a spreadsheet error")
                yield line

    def explain(self, error: Exception) -> str:
        """Return the parser's error with the line that caused it."""
        text = self.line.decode(errors="replace")
        if not text.expandtabs().isprintable():
            return f"line {self.number} has binary data, or is UTF-16: save it as UTF-8"
        data = text.partition("#")[0]
        cause = str(error)[: 3 * MAX_QUOTED_CHARS]
        if ":" not in data and ("," in data or ";" in data):
            cause = "this is CSV, but LIBSVM is LABEL INDEX:VALUE INDEX:VALUE ..."
        elif "," in data:
            cause = "use decimal points, and separate the values with spaces"
        return f'line {self.number} is "{text[:MAX_QUOTED_CHARS]}": {cause}'

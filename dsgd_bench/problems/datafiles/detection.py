"""Recognition of a data file's format from its content."""

import lzma
import re
import zlib
from pathlib import Path
from typing import Literal

from dsgd_bench.io import file_types

Format = Literal["csv", "parquet", "npy", "npz", "libsvm"]

HEAD_BYTES = 2**18
"""Number of leading bytes, after decompression, that determine the format."""

SUFFIXES: dict[str, Format] = {
    ".csv": "csv",
    ".tsv": "csv",
    ".parquet": "parquet",
    ".npy": "npy",
    ".npz": "npz",
}
"""File name suffix -> the format to assume if the content is inconclusive."""

LIBSVM_LINE = re.compile(r"[^\s,;]+\s+(qid|[-+]?\d+):[^\s;]*(\s+\S*:\S*)*")
"""A label followed by INDEX:VALUE pairs."""


def detect_format(path: Path, encoding: str) -> Format:
    """Return the format of a file. The reader of that format reports any fault."""
    suffixes = (SUFFIXES.get(suffix.lower()) for suffix in reversed(path.suffixes))
    by_name: Format = next(filter(None, suffixes), "libsvm")
    head = _read_head(path)
    if head.startswith(b"PAR1"):
        return "parquet"
    if head.startswith(b"\x93NUMPY"):
        return "npy"
    if head.startswith(b"PK\x03\x04") and b".npy" in head[: file_types.HEAD_BYTES]:
        return "npz"
    text = head.decode(encoding, errors="replace").removeprefix("\ufeff")
    if file_types.describe(head) and "\ufffd" in text:
        return "csv"  # its reader names the file type
    lines = [line.partition("#")[0].strip() for line in re.split(r"[\r\n]", text)]
    if len(head) == HEAD_BYTES and lines[-1]:  # the last word is incomplete
        lines[-1] = lines[-1].rsplit(maxsplit=1)[0]
    for line in lines:
        if re.search(r"[\s,;|]", line):
            return "libsvm" if LIBSVM_LINE.match(line) and _has_label(line) else "csv"
    return "csv" if head and by_name != "libsvm" else by_name


def _has_label(line: str) -> bool:
    try:
        float(line.split(maxsplit=1)[0])
    except ValueError:
        return False
    return True


def _read_head(path: Path) -> bytes:
    """Return the first bytes of a regular file, or nothing if it cannot be read."""
    try:
        if not path.is_file():
            return b""
        with path.open("rb") as file:
            return file_types.open_decompressed(file).read(HEAD_BYTES)
    except (OSError, ValueError, EOFError, zlib.error, lzma.LZMAError):
        return b""

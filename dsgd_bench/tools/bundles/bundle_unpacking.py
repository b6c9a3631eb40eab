"""Extraction of an untrusted bundle, with size limits and checksums.

The file is read twice. The first pass writes nothing: it checks every member's name,
type, size and checksum. Only a bundle that passes is extracted.
"""

import bz2
import gzip
import hashlib
import io
import lzma
import re
import shutil
import tarfile
import zlib
from collections.abc import Callable, Generator
from contextlib import closing, suppress
from pathlib import Path, PurePosixPath
from typing import IO, Any, cast

from dsgd_bench.errors import TraceError
from dsgd_bench.io import files
from dsgd_bench.io.escape import printable

CHECKSUM_FILE = "SHA256SUMS"

MAX_BYTES = 16 * 10**9
"""Maximum size of an unpacked bundle, unless ``--max-size`` is given."""

MAX_EXPANSION = 100
ALWAYS_ALLOWED_BYTES = 64 * 10**6
"""The default unpacked size limit is `MAX_EXPANSION` times the packed size, but at
least `ALWAYS_ALLOWED_BYTES` and at most `MAX_BYTES`."""

MAX_MEMBERS = 500_000
MAX_DEPTH = 8
MAX_READ_BYTES = 2**20
"""Maximum size of one read; `tarfile` reads an extended header in a single call."""

NAMES_SHOWN = 5

DECOMPRESSORS: dict[bytes, Callable[..., Any]] = {
    b"\x1f\x8b": gzip.open,
    b"BZh": bz2.open,
    b"\xfd7zXZ": lzma.open,
}
CORRUPTION_ERRORS = (
    tarfile.TarError, zlib.error, lzma.LZMAError, EOFError, OSError, ValueError,
    IndexError, OverflowError, RecursionError,
)  # fmt: skip

_SUM_LINE = re.compile(r"([0-9a-f]{64}) [ *](.+)")


def size_limit(packed_bytes: int) -> int:
    """Return the default limit on the unpacked size of a bundle, in bytes."""
    return min(MAX_BYTES, max(ALWAYS_ALLOWED_BYTES, MAX_EXPANSION * packed_bytes))


def unpack(bundle: Path, folder: Path, max_bytes: int | None = None) -> int:
    """Check a bundle and extract it into `folder`; return the number of listed files.

    Raises
    ------
    TraceError
        If the bundle is damaged, too large or does not match its checksums, or if
        there is not enough disk space.
    """
    try:
        packed_bytes = files.size(bundle)
        limit = size_limit(packed_bytes) if max_bytes is None else max_bytes
        count = _check_sums(bundle, limit)
        with closing(_members(bundle, limit)) as members:
            for name, content in members:
                (folder / name).parent.mkdir(parents=True, exist_ok=True)
                with (folder / name).open("xb") as file:
                    shutil.copyfileobj(content, file)
    except CORRUPTION_ERRORS as error:
        if isinstance(error, OSError) and error.errno in files.DISK_FULL_ERRNOS:
            raise TraceError(
                f"{bundle} cannot be unpacked in {folder.parent} ({error.strerror}): "
                "free some space there, or set TMPDIR"
            ) from None
        if problem := files.access_problem(error):
            raise TraceError(f"{bundle} cannot be unpacked here: {problem}") from None
        raise TraceError(
            f"{bundle} is not a complete bundle ({printable(str(error))[:200]}): copy "
            "it again, or create one with dsgd-bench bundle"
        ) from None
    return count


def read_checksums(bundle: Path) -> dict[str, str]:
    """Return a bundle's list of checksums, unverified; empty for any other file."""
    with (
        suppress(TraceError, *CORRUPTION_ERRORS),
        closing(_members(bundle, size_limit(files.size(bundle)))) as members,
    ):
        for name, content in members:
            if name == CHECKSUM_FILE:
                return _read_sums(content)
    return {}


class _BoundedStream:
    """A decompressed stream that rejects large reads and positions past a limit."""

    def __init__(self, stream: IO[bytes], bundle: Path, limit: int) -> None:
        self._stream, self._bundle, self._limit = stream, bundle, limit

    def require(self, position: int) -> None:
        if position > self._limit:
            raise TraceError(
                f"{self._bundle} unpacks to more than the limit of "
                f"{self._limit / 1e6:g} MB: if you trust it, raise --max-size"
            )

    def read(self, size: int) -> bytes:
        if not 0 <= size <= MAX_READ_BYTES:
            raise ValueError(f"a header claims to have {size} bytes")
        content = self._stream.read(size)
        self.require(self.tell())
        return content

    def seek(self, position: int) -> int:
        self.require(position)
        if position < self.tell() - 1:  # `tarfile` steps back by one byte at most
            raise ValueError("its members overlap")
        return self._stream.seek(position)

    def tell(self) -> int:
        return self._stream.tell()


def _members(bundle: Path, limit: int) -> Generator[tuple[str, IO[bytes]], None, None]:
    """Yield the files of a bundle, named relative to its top folder."""
    with bundle.open("rb") as file:
        magic = file.read(8)
    openers = [each for mark, each in DECOMPRESSORS.items() if magic.startswith(mark)]
    with (openers[0] if openers else open)(bundle, "rb") as decompressed:
        stream = _BoundedStream(decompressed, bundle, limit)
        with tarfile.TarFile(fileobj=cast(IO[bytes], stream)) as archive:
            tops = set()
            for count, member in enumerate(archive, 1):
                if count > MAX_MEMBERS:
                    raise ValueError(f"it has more than {MAX_MEMBERS} members")
                if member.isdir():
                    continue
                top, name = _split_name(member)
                tops.add(top)
                if len(tops) > 1:
                    raise ValueError("it has more than one top-level folder")
                stream.require(member.offset_data + member.size)
                yield name, cast(IO[bytes], archive.extractfile(member))
        while stream.read(io.DEFAULT_BUFFER_SIZE):  # the compressor's checksum is last
            pass


def _split_name(member: tarfile.TarInfo) -> tuple[str, str]:
    """Return the top folder of a regular file, and its path inside that folder."""
    path = PurePosixPath(member.name)
    is_regular = member.isfile() and not member.issparse() and member.size >= 0
    is_inside = not path.is_absolute() and ".." not in path.parts
    if not (is_regular and is_inside and 2 <= len(path.parts) <= MAX_DEPTH):
        raise ValueError(
            f"{member.name:.100} is not a regular file in the bundle's folder"
        )
    return path.parts[0], "/".join(path.parts[1:])


def _check_sums(bundle: Path, limit: int) -> int:
    """Compare all members with the list of checksums; return how many there are."""
    digests: dict[str, str] = {}
    listed = None
    with closing(_members(bundle, limit)) as members:
        for name, content in members:
            if name in digests or (name == CHECKSUM_FILE and listed is not None):
                raise ValueError(f"it contains {name} twice")
            if name == CHECKSUM_FILE:
                listed = _read_sums(content)
            else:
                digest = hashlib.file_digest(cast(Any, content), "sha256")
                digests[name] = digest.hexdigest()
    if listed is None:
        raise TraceError(
            f"{bundle} has no {CHECKSUM_FILE}: it is not a dsgd-bench bundle"
        )
    wrong = sorted(
        name for name in listed | digests if listed.get(name) != digests.get(name)
    )
    if wrong:
        raise TraceError(
            f"{bundle} was modified after it was created: "
            f"{printable(', '.join(wrong[:NAMES_SHOWN]))[:500]} "
            f"{'does' if len(wrong) == 1 else 'do'} not match {CHECKSUM_FILE}; "
            "copy it again"
        )
    return len(digests)


def _read_sums(content: IO[bytes]) -> dict[str, str]:
    """Return the checksums of a ``sha256sum`` file by file name."""
    listed: dict[str, str] = {}
    for number, line in enumerate(iter(lambda: content.readline(2**13), b""), 1):
        if number > MAX_MEMBERS:
            raise ValueError(f"{CHECKSUM_FILE} has more than {MAX_MEMBERS} lines")
        if not (text := line.decode(errors="surrogateescape").rstrip("\r\n")):
            continue
        entry = _SUM_LINE.fullmatch(text)
        if entry is None or entry[2] in listed:
            raise ValueError(f"line {number} of {CHECKSUM_FILE} is damaged")
        listed[entry[2]] = entry[1]
    return listed

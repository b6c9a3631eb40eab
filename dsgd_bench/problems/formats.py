"""Parsers for the IDX, binary CIFAR-10 and LIBSVM file formats.

The parsers validate the magic number, dimensions, length and label range. Checksums
are verified by `catalog`.
"""

import io
import math
import stat
import zlib
from collections.abc import Mapping
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array
from dsgd_bench.errors import ConfigError
from dsgd_bench.io.phrases import pluralize

if TYPE_CHECKING:
    from dsgd_bench.problems.libsvm_lines import LibsvmLines

CLASSES = 10
"""Number of classes in the supported image data sets."""

CIFAR_PIXELS = 3 * 32 * 32
"""Bytes of one image of CIFAR-10: red, green and blue planes, row by row."""

MAX_QUOTED_DIGITS = 20
"""Maximum number of digits of a feature index shown in an error message."""

MAX_FEATURE_INDEX = 2**31 - 1
"""Largest feature index in a LIBSVM file, since sparse rows use 32-bit indices. Some
published sets of hashed features exceed it, but would not fit in dense rows anyway."""

MAX_DENSE_BYTES = 2 * 2**30
"""Maximum bytes per rank of a data file after conversion to dense rows."""

Bytes = NDArray[np.uint8]
"""Pixels, shape (samples, pixels per image), or labels, shape (samples,)."""


class FormatError(Exception):
    """A data file is invalid. The message names the file and the mismatch."""


def unpack(
    content: bytes, name: str, size_limits: Mapping[str, int]
) -> dict[str, bytes]:
    """Extract an archive in memory and return the contents by base name.

    Parameters
    ----------
    name : str
        File name of the archive, ending in ``.tar.gz`` or ``.gz``.
    size_limits : mapping
        Maximum number of bytes to extract for each expected file name.

    Raises
    ------
    FormatError
        If the archive is truncated or its format does not match its name.
    """
    import gzip
    import tarfile

    contents: dict[str, bytes] = {}
    try:
        if not name.endswith(".tar.gz"):
            base_name = PurePosixPath(name).name.removesuffix(".gz")
            with gzip.GzipFile(fileobj=io.BytesIO(content)) as file:
                return {base_name: file.read(size_limits.get(base_name, 0))}
        with tarfile.open(fileobj=io.BytesIO(content), mode="r:gz") as archive:
            for member in filter(tarfile.TarInfo.isfile, archive):
                base_name = PurePosixPath(member.name).name
                if base_name in size_limits and (part := archive.extractfile(member)):
                    contents[base_name] = part.read(size_limits[base_name])
        return contents
    except (OSError, EOFError, zlib.error, tarfile.TarError) as error:
        raise FormatError(f"{name} cannot be unpacked ({error})") from error


def parse_idx(content: bytes, name: str, *, dimensions: int) -> Bytes:
    """Return the array of an IDX file of unsigned bytes, without copying it.

    The format (http://yann.lecun.com/exdb/mnist) is two zero bytes, the element type
    (8), the number of dimensions, each size as a big-endian 32-bit integer, and then
    the elements.

    Raises
    ------
    FormatError
        If the magic number or the length is wrong.
    """
    magic = bytes([0, 0, 8, dimensions])
    start = 4 + 4 * dimensions
    if content[:4] != magic:
        raise FormatError(
            f"{name} begins with 0x{content[:4].hex()}, expected 0x{magic.hex()}: an "
            f"IDX file of bytes in {pluralize(dimensions, 'dimension')}"
        )
    if len(content) < start:
        raise FormatError(f"{name} ends within its header of {start} bytes")
    sizes = np.frombuffer(content, ">u4", dimensions, offset=4).tolist()
    if len(content) != start + math.prod(sizes):
        shape = " x ".join(map(str, sizes))
        raise FormatError(
            f"{name} holds {len(content) - start} bytes after its header, expected "
            f"{math.prod(sizes)} for {shape}"
        )
    return np.frombuffer(content, np.uint8, offset=start).reshape(sizes)


def parse_idx_images(
    images: tuple[str, bytes], labels: tuple[str, bytes]
) -> tuple[Bytes, Bytes]:
    """Return pixels and labels of a pair of IDX files, each given as (name, content).

    Raises
    ------
    FormatError
        If a file is corrupt, the numbers of images and labels differ, or a label is
        out of range.
    """
    pixels = parse_idx(images[1], images[0], dimensions=3)
    classes = parse_idx(labels[1], labels[0], dimensions=1)
    if len(pixels) != len(classes):
        raise FormatError(
            f"{labels[0]} has {len(classes)} labels, expected {len(pixels)}, one for "
            f"each image of {images[0]}"
        )
    _check_labels(classes, labels[0])
    return pixels.reshape(len(pixels), -1), classes


def parse_cifar(content: bytes, name: str) -> tuple[Bytes, Bytes]:
    """Return pixels and labels of one file of CIFAR-10's binary version.

    Each record is a one-byte label followed by 3072 bytes of pixels
    (https://www.cs.toronto.edu/~kriz/cifar.html).

    Raises
    ------
    FormatError
        If the length is wrong or a label is out of range.
    """
    record = 1 + CIFAR_PIXELS
    if not content or len(content) % record:
        raise FormatError(
            f"{name} is {len(content)} bytes long, expected a multiple of {record}: "
            "each record is a label and an image of 32 x 32 x 3 bytes"
        )
    records = np.frombuffer(content, np.uint8).reshape(-1, record)
    _check_labels(records[:, 0], name)
    return records[:, 1:], records[:, 0]


def _check_labels(labels: Bytes, name: str) -> None:
    if labels.size and labels.max() >= CLASSES:
        raise FormatError(
            f"{name} has a label {labels.max()}, expected labels from 0 to "
            f"{CLASSES - 1}"
        )


def read_libsvm_rows(
    path: Path, dtype: np.dtype[Any]
) -> tuple[Array, NDArray[np.float64]]:
    """Return the dense rows of a LIBSVM file and their labels.

    Each line is ``LABEL INDEX:VALUE INDEX:VALUE ...``, and omitted features are zero.

    Raises
    ------
    ConfigError
        If scikit-learn is not installed.
    FormatError
        If the file is missing, is not in LIBSVM format, or would take more than
        `MAX_DENSE_BYTES` bytes.
    """
    rows, labels = _read_sparse(path, dtype)
    samples, features = rows.shape
    nbytes = samples * features * dtype.itemsize
    if nbytes > MAX_DENSE_BYTES:
        raise FormatError(
            f"{path} has {samples} samples of {features} features, which take "
            f"{nbytes / 2**30:.3g} GiB as dense rows on every rank, and the limit is "
            f"{MAX_DENSE_BYTES / 2**30:.3g} GiB"
        )
    if not (np.isfinite(rows.data).all() and np.isfinite(labels).all()):
        raise FormatError(f"{path} has values that are not finite")
    return rows.toarray(), labels


def _read_sparse(path: Path, dtype: np.dtype[Any]) -> Any:
    """Return the rows of a LIBSVM file as a SciPy sparse matrix, and the labels."""
    try:
        from sklearn.datasets import load_svmlight_file
    except ImportError as error:
        raise ConfigError(
            "is a LIBSVM file, and reading it needs scikit-learn, which is not "
            "installed: pip install scikit-learn"
        ) from error
    from lzma import LZMAError  # scikit-learn has imported it

    from dsgd_bench.problems.libsvm_lines import LibsvmLines, NotTextError

    lines = None
    try:
        if not stat.S_ISREG(path.stat().st_mode):
            raise FormatError(f"{path} is not a regular file")
        with path.open("rb") as file:
            lines = LibsvmLines(file)
            return load_svmlight_file(lines, dtype=dtype.type)
    except FileNotFoundError as error:
        raise FormatError(f"{path} does not exist") from error
    except NotTextError as error:
        raise FormatError(f"{path} {error}") from error
    except MemoryError as error:
        raise FormatError(
            f"{path} is larger than the memory of this machine"
        ) from error
    except (OSError, EOFError, zlib.error, LZMAError) as error:
        raise FormatError(f"{path} cannot be read as LIBSVM ({error})") from error
    except (OverflowError, ValueError) as error:
        too_long = "integer string conversion" in str(error)  # thousands of digits
        if too_long or isinstance(error, OverflowError):
            raise FormatError(f"{path} has {_describe_overflow(lines)}") from error
        cause = lines.explain(error) if lines else error
        raise FormatError(f"{path} cannot be read as LIBSVM ({cause})") from error


def _describe_overflow(lines: "LibsvmLines | None") -> str:
    """Describe the number that overflowed in the most recently read LIBSVM line."""
    number, line = (lines.number, lines.line) if lines else (0, b"")
    for token in line.partition(b"#")[0].split()[1:]:
        index = token.partition(b":")[0].decode("ascii", errors="replace")
        if len(index) > MAX_QUOTED_DIGITS or (
            index.isdecimal() and int(index) > MAX_FEATURE_INDEX
        ):
            ellipsis = "..." * (len(index) > MAX_QUOTED_DIGITS)
            return (
                f"the index {index[:MAX_QUOTED_DIGITS]}{ellipsis} at line {number}, "
                f"but the maximum is {MAX_FEATURE_INDEX}, because sparse rows use "
                "32-bit indices: hash the features into a smaller range"
            )
    return "a number that is too large"

"""Readers of NumPy's .npy and .npz files. Pickled objects are never loaded."""

import io
import lzma
import math
import zipfile
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from tokenize import TokenError
from typing import Any, BinaryIO

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.errors import ConfigError
from dsgd_bench.io.table_layout import quote
from dsgd_bench.problems.datafiles import table
from dsgd_bench.problems.datafiles.settings import FileSettings
from dsgd_bench.problems.datafiles.table import Column, NumberColumn, Table, TextColumn

INPUT_NAMES = ("x", "inputs", "features", "data", "images", "arr_0")
"""Names of the array of inputs in an archive, in lower case."""

LABEL_NAMES = ("y", "labels", "label", "targets", "target", "arr_1")
"""Names of the array of labels in an archive, in lower case."""

TRAINING_SPLITS = ("train", "")
"""Prefixes or suffixes of the training arrays, in order of preference."""

TEST_SPLITS = ("test", "val", "valid", "validation")
"""Prefixes or suffixes of the held-out arrays, in order of preference."""

BLOCKS = 16
"""Number of parts in which the rows of a matrix are read."""


def read_npy(stream: BinaryIO, settings: FileSettings) -> Table:
    """Read a matrix or a structured array as a table.

    Raises
    ------
    ConfigError
        If the file is damaged, or the array is not a table.
    """
    with _reading():
        columns = _read_numeric_columns(stream)
        if not columns:
            stream.seek(0)
            array = np.load(stream, allow_pickle=False)
    if columns:
        return _table(table.default_names(len(columns)), columns, settings)
    return _matrix_table(array, settings)


def _read_numeric_columns(stream: BinaryIO) -> list[NDArray[Any]]:
    """Read a complete matrix of numbers into arrays that can be freed one by one.

    Return no columns for any other content, which `numpy.load` reads or rejects.
    """
    if np.lib.format.read_magic(stream) != (1, 0):
        return []
    shape, by_column, dtype = np.lib.format.read_array_header_1_0(stream)
    if len(shape) != 2 or dtype.kind not in "biuf" or min(shape) < 1:
        return []
    (rows, width), start = shape, stream.tell()
    if stream.seek(0, io.SEEK_END) - start < rows * width * dtype.itemsize:
        return []
    stream.seek(start)

    def read(count: int) -> NDArray[Any]:
        return np.frombuffer(stream.read(count * dtype.itemsize), dtype)

    columns = [table.allocate(rows, dtype) for _ in range(width)]
    if by_column:
        for column in columns:
            column[:] = read(rows)
        return columns
    step = math.ceil(rows / BLOCKS)
    for first in range(0, rows, step):
        block = read(min(step, rows - first) * width).reshape(-1, width)
        for column, values in zip(columns, block.T, strict=True):
            column[first : first + step] = values
    return columns


def read_npz(stream: BinaryIO, settings: FileSettings) -> Table:
    """Read the inputs and labels of an archive, or its only array as a table.

    Raises
    ------
    ConfigError
        If the file is damaged or too large, or the arrays are missing or do not match.
    """
    with _reading():
        archive = np.load(stream, allow_pickle=False)
        members = archive.zip.infolist()
    table.check_unpacked_size(sum(member.file_size for member in members))
    if len(archive.files) == 1:
        return _matrix_table(_read_member(archive, archive.files[0]), settings)
    table.reject_column_settings(settings, "an archive of several arrays")
    training, test = (
        _find_pair(archive, TRAINING_SPLITS),
        _find_pair(archive, TEST_SPLITS),
    )
    if training is None:
        raise ConfigError(
            f"has the arrays {table.list_names(archive.files)}: name the inputs x and "
            "the labels y, or use x_train, y_train, x_test and y_test"
        )
    x, y = _read_pair(archive, *training)
    count = len(y)
    if test is not None:
        test_x, test_y = _read_pair(archive, *test)
        same_kind = (y.dtype.kind in "SU") == (test_y.dtype.kind in "SU")
        if test_x.shape[1:] != x.shape[1:] or not same_kind:
            raise ConfigError(
                f"has different sample shapes or label types in {', '.join(training)} "
                f"and {', '.join(test)}: save both splits in the same form"
            )
        x, y = np.concatenate([x, test_x]), np.concatenate([y, test_y])

    def locate(row: int) -> str:
        if row < count:
            return f"index {row}"
        return f"index {row - count} of the test split"

    features = [NumberColumn(training[0], x)]
    used = (*training, *(test or ()))
    unused = tuple((name, "ignored") for name in archive.files if name not in used)
    origin = table.Origin(ignored=unused, has_label=True)
    label = _column(training[1], y)
    return Table(features, label, locate, test_rows=len(y) - count, origin=origin)


@contextmanager
def _reading() -> Iterator[None]:
    """Convert the errors of NumPy and of the decompressors."""
    try:
        yield
    except (
        *(ValueError, OSError, EOFError, MemoryError, RuntimeError, OverflowError),
        *(TokenError, zipfile.BadZipFile, zlib.error, lzma.LZMAError),
    ) as error:
        if "allow_pickle" in str(error):
            raise ConfigError(
                "holds pickled Python objects, which are never loaded: convert the "
                "arrays with astype(float) or astype(str) before saving them"
            ) from None
        cause = str(error).partition("\n")[0][:200]
        raise ConfigError(f"is damaged ({cause}): save or copy it again") from None


def _read_member(archive: Mapping[str, Any], name: str) -> NDArray[Any]:
    with _reading():
        return np.asarray(archive[name])


def _find_pair(
    archive: Mapping[str, Any], splits: tuple[str, ...]
) -> tuple[str, str] | None:
    """Return the names of the inputs and labels of the first split that exists."""
    names = {name.lower().replace("_", ""): name for name in archive}

    def find(words: tuple[str, ...], split: str) -> str:
        keys = (key for word in words for key in (word + split, split + word))
        return next(filter(None, (names.get(key.replace("_", "")) for key in keys)), "")

    for split in splits:
        x, y = find(INPUT_NAMES, split), find(LABEL_NAMES, split)
        if x and y:
            return x, y
    return None


def _read_pair(
    archive: Mapping[str, Any], x_name: str, y_name: str
) -> tuple[NDArray[Any], NDArray[Any]]:
    """Return numeric inputs and one label for each of them."""
    x, y = _read_member(archive, x_name), _read_member(archive, y_name)
    if x.dtype.kind not in "biuf":
        raise ConfigError(f"has the type {x.dtype} in {x_name}: save real numbers")
    if y.ndim == 2 and y.shape[1] == 1:
        y = y[:, 0]
    elif y.ndim == 2 and y.size and _is_one_hot(y):
        y = y.argmax(axis=1)
    if y.ndim != 1 or x.shape[:1] != y.shape or not x.size:
        raise ConfigError(
            f"has the shapes {x.shape} in {x_name} and {y.shape} in {y_name}: save one "
            "row of features and one label for each sample"
        )
    return x, y


def _is_one_hot(y: NDArray[Any]) -> bool:
    if y.dtype.kind not in "biuf":
        return False
    return bool(((y == 0) | (y == 1)).all() and (y.sum(axis=1) == 1).all())


def _matrix_table(array: NDArray[Any], settings: FileSettings) -> Table:
    if array.dtype.names and array.ndim == 1:
        names = list(array.dtype.names)
        columns = [array[name] for name in names]
    elif array.ndim == 2 and array.size:
        names, columns = table.default_names(array.shape[1]), list(array.T)
    else:
        raise ConfigError(
            f"holds one array of shape {array.shape}: save a matrix whose last column "
            "is the label, or use numpy.savez(path, x=inputs, y=labels)"
        )
    return _table(names, columns, settings)


def _table(
    names: Sequence[str], columns: Sequence[NDArray[Any]], settings: FileSettings
) -> Table:
    features, label = table.select_columns(names, settings)
    return Table(
        [_column(names[k], columns[k]) for k in features],
        _column(names[label], columns[label]),
        lambda row: f"index {row}",
        origin=table.Origin(ignored=table.ignored_columns(names, names, settings)),
    )


def _column(name: str, values: NDArray[Any]) -> Column:
    if values.ndim == 1 and values.dtype.kind in "biuf":
        return NumberColumn(name, values)
    if values.ndim > 1 or values.dtype.kind not in "SU":
        raise ConfigError(
            f"has the type {values.dtype} in column {quote(name)}: save one real "
            "number or text in each cell"
        )
    texts, codes = np.unique(values, return_inverse=True)
    if values.dtype.kind == "S":
        texts = np.array([t.decode(errors="backslashreplace") for t in texts.tolist()])
    return TextColumn(name, texts.tolist(), codes)

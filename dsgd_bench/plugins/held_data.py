"""Summaries of all the data that a user's data set or problem holds in memory.

Integers and text get a checksum. Floating-point numbers get projections, which are
compared with a tolerance, because other processors round them differently. Data in a
memory map are never read: the summary names their file instead.
"""

import array
import cmath
import math
import os
import re
import sys
import zlib
from bisect import bisect_right
from collections import UserDict, UserList, defaultdict, deque
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cache, partial
from itertools import islice
from pathlib import Path
from types import FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any, NamedTuple

import numpy as np
from msgspec import Struct
from numpy.typing import NDArray

from dsgd_bench.io import credentials
from dsgd_bench.plugins.opened_files import NATIVE_SUFFIXES

MIN_ITEMS, MIN_CHARACTERS = 32, 1024
"""Shorter containers and texts hold settings, such as paths, and not samples."""

TOLERANCE = 1e-4
"""Largest difference between equal projections, relative to their column's norm."""

MAX_DEPTH = 12
"""The most references that are followed from a data set to its data."""

CHUNK_ELEMENTS = 2**17
"""Elements that are converted and summarized at a time."""

BATCH_ITEMS = 1024
"""Items of a sequence that are added at a time."""

MAX_COLUMNS = 32
"""Columns with their own projections, so that one of a larger scale hides no edit."""

_PATH = re.compile(r"(?:/[^\n]*|\S*)/(?=[^/\s]*\.\w{1,12}$)")
"""The folders of a file's path, which change when the data are moved."""

_SCALARS = int, float, np.generic, type(None)
_SEQUENCES = list, tuple, deque, UserList
_TABLE_LIBRARIES = "pandas", "polars", "pyarrow"


class DataSummary(Struct, frozen=True):
    """The checksum of some data, and the norm and two projections of each column."""

    checksum: int
    columns: list[list[float]] = []

    def matches(self, other: "DataSummary") -> bool:
        """Return whether the data are equal, up to rounding."""
        if self.checksum != other.checksum or len(self.columns) != len(other.columns):
            return False
        own, others = (np.reshape(x.columns, (-1, 3)) for x in (self, other))
        return bool((np.abs(own - others) <= TOLERANCE * own[:, :1]).all())


class HeldData(NamedTuple):
    """The summary of each attribute by its name, and the files read on demand."""

    parts: Mapping[str, DataSummary] = {}
    files: frozenset[Path] = frozenset()


def summarize(owners: Mapping[str, object]) -> HeldData:
    """Summarize the data that some named objects hold, in whichever containers."""
    walker = _Walker()
    with np.errstate(all="ignore"):
        for name, owner in owners.items():
            walker.visit(owner, name, is_bulk=False, depth=0)
        parts = {name: digest.finish() for name, digest in walker.digests.items()}
    return HeldData(parts, frozenset(walker.files))


class _Digest:
    """A `DataSummary` in the making."""

    def __init__(self) -> None:
        self._checksum = self._chunks = self._buffered = 0
        self._squares = np.zeros(MAX_COLUMNS)
        self._projections = np.zeros(MAX_COLUMNS, complex)
        self._arrays: list[NDArray[Any]] = []
        self._numbers: list[float] = []

    def add_bytes(self, content: Any) -> None:
        self._checksum = zlib.crc32(content, self._checksum)

    def add_scalar(self, value: Any) -> None:
        if isinstance(value, float | np.floating):
            self._numbers.append(float(value))
        else:
            self.add_bytes(repr(value).encode())

    def add_array(self, values: NDArray[Any], *, is_bulk: bool) -> None:
        if values.size > CHUNK_ELEMENTS and values.ndim:
            rows = CHUNK_ELEMENTS * len(values) // values.size
            for start in range(0, len(values), max(1, rows)):
                part = values[start : start + rows] if rows else values[start]
                self.add_array(part, is_bulk=is_bulk)
        elif values.dtype.kind == "c":
            self.add_array(np.stack([values.real, values.imag], -1), is_bulk=is_bulk)
        elif values.dtype.kind != "f":
            self.add_bytes(values.tobytes())
        elif is_bulk:  # many small arrays are joined
            self._arrays.append(values.ravel())
            self._buffered += values.size
            if self._buffered > CHUNK_ELEMENTS:
                self._flush()
        else:
            width = math.prod(values.shape[1:])
            self._project(values.reshape(-1, width if width < 1024 else 1))

    def finish(self) -> DataSummary:
        self._flush()
        if self._numbers:
            self.add_array(np.array(self._numbers), is_bulk=False)
        columns = []
        for square, projection in zip(self._squares, self._projections, strict=True):
            row = math.sqrt(square), projection.real, projection.imag
            columns.append([float(f"{value:.7g}") for value in row])
        return DataSummary(self._checksum, columns if self._squares.any() else [])

    def _flush(self) -> None:
        if self._arrays:
            joined, self._arrays = np.concatenate(self._arrays), []
            self._buffered = 0
            self.add_array(joined, is_bulk=False)

    def _project(self, matrix: NDArray[Any]) -> None:
        """Add the columns of a chunk; further chunks of a vector count as columns."""
        matrix = matrix.astype(np.float32, copy=False)
        squares = np.einsum("ij,ij->j", matrix, matrix)
        if not np.isfinite(squares).all():
            is_usable = np.abs(matrix) < 1e15
            self.add_bytes(np.packbits(is_usable))
            matrix = np.where(is_usable, matrix, np.float32(0))
            squares = np.einsum("ij,ij->j", matrix, matrix)
        rows, width = matrix.shape
        real, imaginary = _list_weights()[:, :rows] @ matrix
        self._chunks += 1
        indices = np.arange(width)
        phases = np.exp(1j * indices**2) * cmath.exp(0.7j * self._chunks**2)
        slots = (indices + (self._chunks if width == 1 else 0)) % MAX_COLUMNS
        np.add.at(self._squares, slots, squares.astype(float))
        np.add.at(self._projections, slots, phases * (real + 1j * imaginary))


@cache
def _list_weights() -> NDArray[np.float32]:
    phases = (np.arange(CHUNK_ELEMENTS) ** 2 % 100_003).astype(np.float32)
    return np.stack([np.cos(phases), np.sin(phases)])


class _Walker:
    """A traversal of objects. Everything in one long container shares a digest."""

    def __init__(self) -> None:
        self.digests: dict[str, _Digest] = defaultdict(_Digest)
        self.files: set[Path] = set()
        self._seen: dict[int, object] = {}
        self._maps = _list_mapped_files()
        self._starts = [start for start, _, _ in self._maps]
        self._tensor = getattr(sys.modules.get("torch"), "Tensor", ())

    def visit(self, value: Any, name: str, *, is_bulk: bool, depth: int) -> None:
        if isinstance(value, self._tensor):
            self._visit_tensor(value, name, is_bulk, depth)
        elif isinstance(value, np.ndarray):
            self._visit_array(value, name, is_bulk, depth)
        elif isinstance(value, str | os.PathLike):
            self._visit_text(str(value), name, is_bulk)
        elif isinstance(value, _SCALARS):
            if is_bulk:
                self.digests[name].add_scalar(value)
        elif isinstance(value, bytes | bytearray | memoryview | array.array):
            if is_bulk or len(value) >= MIN_CHARACTERS:
                self._visit_array(np.asarray(memoryview(value)), name, is_bulk, depth)
        elif depth < MAX_DEPTH and (type(value) is tuple or self._is_new(value)):
            with suppress(Exception):  # a container may be the user's code
                self._visit_members(value, name, is_bulk, depth + 1)

    def _is_new(self, value: object) -> bool:
        is_new = id(value) not in self._seen
        self._seen[id(value)] = value  # or another object could get its id
        return is_new

    def _visit_members(self, value: Any, name: str, is_bulk: bool, depth: int) -> None:
        if isinstance(value, _SEQUENCES):
            is_bulk = is_bulk or len(value) >= MIN_ITEMS
            self._visit_sequence(value, name, is_bulk, depth)
            return
        if isinstance(value, dict | UserDict):
            is_bulk, members = is_bulk or len(value) >= MIN_ITEMS, iter(value.items())
        else:
            members = self._list_members(value)
        for key, item in members:
            if isinstance(item, str) and credentials.is_credential(str(key), item):
                continue
            if is_bulk:
                self.visit(key, name, is_bulk=True, depth=depth)
            own = name if is_bulk else f"{name}.{key}"
            self.visit(item, own, is_bulk=is_bulk, depth=depth)

    def _visit_sequence(self, value: Any, name: str, is_bulk: bool, depth: int) -> None:
        remaining = iter(value)
        while items := list(islice(remaining, BATCH_ITEMS)):
            if len(items) >= MIN_ITEMS and self._add_alike(items, name, depth):
                continue
            for index, item in enumerate(items):
                own = name if is_bulk else f"{name}[{index}]"
                self.visit(item, own, is_bulk=is_bulk, depth=depth)

    def _add_alike(self, items: list[Any], name: str, depth: int) -> bool:
        """Add items at once if they are alike, which is several times faster."""
        kind, *other_kinds = set(map(type, items))
        if other_kinds:
            return False
        if kind is float:
            self.digests[name].add_array(np.array(items), is_bulk=True)
        elif kind is int:
            self.digests[name].add_bytes(repr(items).encode())
        elif kind is tuple and len(set(map(len, items))) == 1:
            for column in zip(*items, strict=True):
                self.visit(column, name, is_bulk=True, depth=depth)
        elif kind is self._tensor and (stacked := self._stack(items)) is not None:
            self._visit_tensor(stacked, name, True, depth)
        else:
            return False
        return True

    def _stack(self, tensors: list[Any]) -> Any:
        """Return small tensors of one shape in memory as one; otherwise None."""
        with suppress(RuntimeError):
            first, last = tensors[0], tensors[-1]
            is_mapped = any(self._is_mapped(x.data_ptr()) for x in (first, last))
            if first.numel() <= BATCH_ITEMS and not is_mapped:
                return sys.modules["torch"].stack(tensors)
        return None

    def _list_members(self, value: Any) -> Iterator[tuple[Any, Any]]:
        library = type(value).__module__.partition(".")[0]
        if isinstance(value, FunctionType | MethodType):
            yield from _list_variables(value)
        elif isinstance(value, partial):
            yield from enumerate((value.func, value.args, value.keywords))
        elif library == "h5py":
            self.files.add(Path(value.file.filename).absolute())
        elif library in _TABLE_LIBRARIES:
            yield from _list_columns(value, library)
        elif isinstance(value, type | ModuleType):
            return
        elif library not in sys.stdlib_module_names or type(value) is SimpleNamespace:
            yield from list(getattr(value, "__dict__", {}).items())
            for owner in type(value).__mro__[:-1]:
                for slot in vars(owner).get("__slots__", ()):
                    yield slot, getattr(value, slot, None)
                if "__getitem__" in vars(owner):
                    yield "__getitem__", vars(owner)["__getitem__"]
                    yield from _list_class_attributes(owner)

    def _visit_text(self, text: str, name: str, is_bulk: bool) -> None:
        if text.endswith(NATIVE_SUFFIXES):
            self.files.add(Path(text).absolute())
        if len(text) < MIN_CHARACTERS:
            if not is_bulk:
                return
            if "/" in text and (folders := _PATH.match(text)):
                text = text[folders.end() :]
        self.digests[name].add_bytes(text.encode(errors="replace") + b"\0")

    def _visit_tensor(self, tensor: Any, name: str, is_bulk: bool, depth: int) -> None:
        try:
            values = tensor.numpy(force=True)
        except (TypeError, RuntimeError):  # NumPy lacks its type or its layout
            with suppress(TypeError, RuntimeError):
                if tensor.is_nested:
                    members = tensor.unbind()
                elif str(tensor.layout) != "torch.strided":
                    sparse = tensor.to_sparse_coo().coalesce()
                    members = sparse.indices(), sparse.values()
                elif self._is_mapped(tensor.data_ptr()):
                    return
                else:
                    chunks = tensor.reshape(-1).split(CHUNK_ELEMENTS)
                    members = (chunk.float().numpy(force=True) for chunk in chunks)
                for member in members:
                    self.visit(member, name, is_bulk=True, depth=depth)
            return
        if not self._is_mapped(tensor.data_ptr()):
            self._add_array(values, name, is_bulk)

    def _visit_array(self, values: Any, name: str, is_bulk: bool, depth: int) -> None:
        if isinstance(values, np.memmap) and values.filename:
            self.files.add(Path(values.filename))
        elif self._is_mapped(values.ctypes.data):
            return
        elif values.dtype.names:
            for field in values.dtype.names:
                self._visit_array(values[field], name, True, depth)
        elif values.dtype.kind in "OT" or (values.dtype.kind == "U" and not is_bulk):
            self.visit(values.ravel().tolist(), name, is_bulk=True, depth=depth)
        else:
            self._add_array(np.asarray(values), name, is_bulk)

    def _add_array(self, values: NDArray[Any], name: str, is_bulk: bool) -> None:
        if not values.size:
            return
        if not values.flags.c_contiguous and min(values.strides) >= 0:
            # Sliding windows and broadcasts repeat their memory many times.
            span = np.dot(values.strides, np.array(values.shape) - 1) // values.itemsize
            if span + 1 < values.size:
                shape, strides = (span + 1,), (values.itemsize,)
                values = np.lib.stride_tricks.as_strided(values, shape, strides)
        self.digests[name].add_array(values, is_bulk=is_bulk)

    def _is_mapped(self, address: int) -> bool:
        """Return whether an address is in a memory map, and note the map's file."""
        index = bisect_right(self._starts, address) - 1
        if index < 0 or address >= self._maps[index][1]:
            return False
        self.files.add(self._maps[index][2])
        return True


def _list_mapped_files() -> list[tuple[int, int, Path]]:
    """Return the address range of each mapped file, in ascending order."""
    maps = []
    with suppress(OSError):
        for line in os.fsdecode(Path("/proc/self/maps").read_bytes()).splitlines():
            addresses, *_, name = line.split(maxsplit=5)
            # PyTorch's shared memory is a deleted file.
            if name.startswith("/") and not name.endswith("(deleted)"):
                start, end = addresses.split("-")
                maps.append((int(start, 16), int(end, 16), Path(name)))
    return maps


def _list_variables(function: Any) -> Iterator[tuple[str, Any]]:
    """Yield the enclosed and the global variables that a function uses."""
    code = function.__code__
    if isinstance(function, MethodType):
        yield "self", function.__self__
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        yield name, cell.cell_contents
    if "site-packages" in code.co_filename:
        return
    for name in code.co_names:
        if not _may_be_cache(value := function.__globals__.get(name)):
            yield name, value


def _list_class_attributes(owner: type) -> Iterator[tuple[str, Any]]:
    for name, value in vars(owner).items():
        if not (name.startswith("__") or _may_be_cache(value)):
            yield name, value


def _may_be_cache(value: object) -> bool:
    """Return whether a value that outlives a build may hold the samples read so far."""
    return isinstance(value, dict) and not all(isinstance(key, str) for key in value)


def _list_columns(table: Any, library: str) -> Iterator[tuple[Any, Any]]:
    """Yield the columns of a data frame, or the arrays of a column."""
    if library == "pandas" and hasattr(table, "columns"):
        yield from table.items()
    elif library == "polars" and hasattr(table, "get_columns"):
        yield from enumerate(table.get_columns())
    elif library != "pyarrow":
        yield "values", table.to_numpy()
    elif hasattr(table, "column_names"):
        yield from zip(table.column_names, table.columns, strict=True)
    else:
        arrays = getattr(table, "chunks", [table])
        buffers = [buffer for each in arrays for buffer in each.buffers() if buffer]
        yield "buffers", [np.frombuffer(buffer, np.uint8) for buffer in buffers]

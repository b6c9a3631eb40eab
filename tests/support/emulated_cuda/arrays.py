"""Emulated CuPy arrays: NumPy arrays with memory accounting and access tracking."""

import ctypes
import signal
import weakref
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from types import SimpleNamespace
from typing import Any

import numpy as np
from numpy.lib.array_utils import byte_bounds
from numpy.lib.mixins import NDArrayOperatorsMixin

from tests.support.emulated_cuda import driver
from tests.support.emulated_cuda.streams import Event, get_current_stream

DLPACK_CUDA = 2

WRITE_FIRST_ARGUMENT = {"at", "copyto", "fill", "partition", "put", "setitem", "sort"}
READ_NOTHING = {"empty", "empty_like", "full_like", "ones_like", "zeros_like"}
READ_NOTHING |= {"may_share_memory", "shares_memory"}

_capsule_pointer = ctypes.PYFUNCTYPE(
    ctypes.c_void_p, ctypes.py_object, ctypes.c_char_p
)(("PyCapsule_GetPointer", ctypes.pythonapi))
_counted: set[int] = set()
"""The ids of the NumPy arrays that own device memory."""

launches: Counter[str] = Counter()
"""The kernels, copies and collectives that CuPy has queued, by name."""


def view_memory(address: int, length: int, dtype: Any) -> np.ndarray:
    nbytes = length * np.dtype(dtype).itemsize
    return np.frombuffer((ctypes.c_char * nbytes).from_address(address), dtype)


def launch(
    name: str,
    reads: Iterable[np.ndarray],
    writes: Iterable[np.ndarray],
    stream: int | None = None,
) -> None:
    """Declare work on `stream`, by default the current one, before doing it."""
    stream = get_current_stream().ptr if stream is None else stream
    driver.launch(stream)
    launches[name] += 1
    for is_written, operands in ((False, reads), (True, writes)):
        for operand in operands:
            start, end = byte_bounds(operand)
            driver.access(stream, name.encode(), start, end - start, is_written)


class ndarray(NDArrayOperatorsMixin):  # noqa: N801 - CuPy's name
    """An array on a device. `values` is the NumPy array over the same memory."""

    def __init__(self, length, dtype, address):
        self.values = view_memory(address, length, dtype)
        self.device = SimpleNamespace(id=driver.get_device())

    @property
    def data(self):
        return SimpleNamespace(ptr=self.values.ctypes.data)

    def __getattr__(self, name):
        if name.startswith("_") or name == "ctypes":
            raise AttributeError(name)
        attribute = getattr(self.values, name)
        if callable(attribute):
            return partial(call, getattr(np.ndarray, name), self)
        return to_device(attribute)

    def __array_ufunc__(self, ufunc, method, *inputs, **options):
        function = ufunc if method == "__call__" else getattr(ufunc, method)
        result = call(function, *inputs, **options)
        return options["out"][0] if "out" in options else result

    def __array_function__(self, function, types, arguments, options):
        return call(function, *arguments, **options)

    def __getitem__(self, key):
        return call(_getitem, self, _as_device_index(key))

    def __setitem__(self, key, value):
        key = _as_device_index(key)
        if list(_device_arrays(key)):
            call(_setitem, self, key, value)
        else:
            key = (*key, ...) if type(key) is tuple else (key, ...)
            call(_setitem, self[key if key[0] is not ... else ...], ..., value)

    def fill(self, value):
        self[...] = value or 0  # CuPy clears the bytes for a zero of either sign

    def get(self):
        launch("get", [self.values], [])
        driver.crossed_bus(self.values.nbytes)
        get_current_stream().synchronize()
        return self.values.copy()

    def item(self):
        return self.get().item()

    def tolist(self):
        return self.get().tolist()

    def __len__(self):
        return len(self.values)

    def __bool__(self):
        return bool(self.get())

    def __float__(self):
        return float(self.get())

    def __int__(self):
        return int(self.get())

    def __array__(self, *arguments, **options):
        raise TypeError("Implicit conversion to a NumPy array is not allowed")

    def __dlpack_device__(self):
        return DLPACK_CUDA, self.device.id

    def __dlpack__(self, stream=None, **options):
        if stream == -1:  # only mpi4py asks so, and MPI then reads the device's memory
            signal.raise_signal(signal.SIGSEGV)
        event = get_current_stream().record(Event())
        driver.wait_event(stream or 0, event.ptr)
        capsule = self.values.__dlpack__()
        device_field = _capsule_pointer(capsule, b"dltensor") + 8  # after the pointer
        view_memory(device_field, 2, np.intc)[:] = self.__dlpack_device__()
        return capsule


def _getitem(values, key):
    return values[key]


def _setitem(values, key, value):
    values[key] = value


def call(function: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
    """Call a NumPy function on device arrays, and return device arrays."""
    name = function.__name__.strip("_")
    if name.endswith("_like") and not options.get("shape"):
        options.pop("shape", None)  # CuPy 14 takes shape=0 for the prototype's shape
    operands = [*_device_arrays([arguments, [*options.values()]])]
    outputs = [options.get("out"), arguments[:1] * (name in WRITE_FIRST_ARGUMENT)]
    if isinstance(function, np.ufunc):
        outputs.append(arguments[function.nin :])
        inputs = (_copy_if_overlapping(x, outputs) for x in arguments[: function.nin])
        arguments = (*inputs, *arguments[function.nin :])
    writes = [x.values for x in _device_arrays(outputs)]
    reads = [] if name in READ_NOTHING else [x.values for x in operands]
    options = {key: _to_numpy(value) for key, value in options.items()}
    result = function(*_to_numpy(arguments), **options)
    if isinstance(result, np.ndarray) and not writes:
        if any(_owner(result) is _owner(x.values) for x in operands):
            return to_device(result)  # a view
        if name.startswith("empty"):
            result.fill(np.nan if result.dtype.kind == "f" else 77)
            return to_device(result)
    result = to_device(result)
    launch(name, reads, writes + [x.values for x in _device_arrays(result)])
    return result


def _copy_if_overlapping(x: Any, outputs: Any) -> Any:
    """Copy a ufunc's input that overlaps an output, unless both are the same object.

    This is the rule of ``_copy_in_args_if_needed`` in CuPy's ``_core/_kernel.pyx``.
    """
    if isinstance(x, ndarray) and any(
        x is not out and np.may_share_memory(x.values, out.values)
        for out in _device_arrays(outputs)
    ):
        launches["overlapping input"] += 1
        return x.copy()
    return x


def array(values: Any, dtype: Any = None) -> ndarray:
    if isinstance(values, ndarray):
        return call(np.array, values, dtype)
    copy = to_device(np.array(values, dtype))
    launch("array", [], [copy.values])
    driver.crossed_bus(copy.values.nbytes)
    return copy


def to_device(value: Any) -> Any:
    """Wrap the NumPy arrays in `value`, and count the memory of new ones."""
    if isinstance(value, tuple | list):
        return (list if isinstance(value, list) else tuple)(map(to_device, value))
    if not isinstance(value, np.ndarray | np.generic):
        return value
    x = object.__new__(ndarray)
    x.values, x.device = np.asarray(value), SimpleNamespace(id=driver.get_device())
    owner = _owner(x.values)
    if owner.flags.owndata and id(owner) not in _counted:
        if owner.nbytes > driver.free_bytes(x.device.id):
            raise MemoryError(f"Out of memory allocating {owner.nbytes} bytes")
        _counted.add(id(owner))
        block = x.device.id, owner.ctypes.data, owner.nbytes
        driver.allocated(*block)
        weakref.finalize(owner, _release, id(owner), block)
    return x


def _release(key: int, block: tuple[int, int, int]) -> None:
    _counted.discard(key)
    driver.freed(*block)


def _owner(values: np.ndarray) -> np.ndarray:
    while isinstance(values.base, np.ndarray):
        values = values.base
    return values


def _as_device_index(key: Any) -> Any:
    """Copy index arrays to the device, which CuPy does for no other operand."""
    if type(key) is tuple:
        return tuple(map(_as_device_index, key))
    return array(key) if isinstance(key, np.ndarray | list) else key


def _device_arrays(value: Any) -> Iterator[ndarray]:
    if isinstance(value, ndarray):
        yield value
    elif isinstance(value, tuple | list):
        for each in value:
            yield from _device_arrays(each)


def _to_numpy(value: Any) -> Any:
    if isinstance(value, np.ndarray) and value.ndim:
        raise TypeError("Unsupported type <class 'numpy.ndarray'>")
    if type(value) in (tuple, list):
        return type(value)(map(_to_numpy, value))
    return value.values if isinstance(value, ndarray) else value

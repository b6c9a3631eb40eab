"""Zero-copy memory sharing with PyTorch through DLPack, and CUDA stream ordering.

Parameters and their gradients are views of flat vectors. On a GPU, PyTorch runs on a
dedicated stream, because its default one would wait for the streams of all threads.
The dedicated stream first waits for the work queued on the caller's stream. Reading the
loss synchronizes it.
"""

import re
import warnings
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING, Any

import torch
from numpy.typing import NDArray

from dsgd_bench.arrays import Array, Device
from dsgd_bench.arrays.cuda_environment import check_pytorch
from dsgd_bench.arrays.gpu_platforms import likely_platform
from dsgd_bench.arrays.kernels import address
from dsgd_bench.errors import GpuMemoryError

if TYPE_CHECKING:
    from dsgd_bench.arrays.cuda import SideStream

MAX_CACHED_VECTORS = 8
"""Flat vectors whose views are cached. Algorithms alternate between two or three."""

MIN_COPIED_ELEMENTS = 2**19
"""Size from which a parameter's gradient is copied into the vector. That moves half as
many bytes as zeroing and accumulating, but needs a hook in Python."""

_DRIVER_MEMORY = re.compile(r"(CUDA|HIP) error: (out of memory|\w+_ALLOC_FAILED)")
"""PyTorch's messages for an allocation by the driver, or by cuBLAS."""


def as_tensor(array: NDArray[Any]) -> torch.Tensor:
    """Return a tensor that shares memory with `array`, which may be read-only."""
    try:
        return torch.from_dlpack(array)
    except BufferError:  # NumPy before 2.1 cannot export read-only arrays
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            return torch.from_numpy(array)


def is_out_of_gpu_memory(error: BaseException) -> bool:
    """Return whether PyTorch lacked GPU memory, in its allocator or outside it."""
    if isinstance(error, torch.cuda.OutOfMemoryError):
        return True
    return isinstance(error, RuntimeError) and bool(_DRIVER_MEMORY.match(str(error)))


def is_out_of_memory(error: BaseException) -> bool:
    """Return whether an error, or its cause, is a failed allocation on any device."""
    if isinstance(error, MemoryError) or is_out_of_gpu_memory(error):
        return True
    if isinstance(error, RuntimeError) and "DefaultCPUAllocator" in str(error):
        return True
    return error.__cause__ is not None and is_out_of_memory(error.__cause__)


def empty_cache() -> None:
    """Return the unused blocks of PyTorch's caching allocator to the GPU."""
    torch.cuda.empty_cache()


@cache
def _dedicated_stream(
    number: int, purpose: str
) -> tuple["SideStream", torch.cuda.Stream]:
    """Return a stream of the current GPU, as CuPy's object and as PyTorch's.

    All trials of a process share it, because PyTorch reuses a cached block only on the
    stream that allocated it.
    """
    del purpose  # it only selects the cached stream
    from dsgd_bench.arrays.cuda import SideStream

    stream = SideStream()
    return stream, torch.cuda.ExternalStream(stream.handle, number)


@dataclass(frozen=True)
class FlatViews:
    """Tensor views of a flat vector: the whole vector, and one view per parameter."""

    whole: torch.Tensor
    parts: list[torch.Tensor]


class ParameterViews:
    """Binds parameters and their gradients to the flat vectors currently in use.

    The views of each vector are created once and cached by address. A cached view keeps
    its memory alive, so another vector cannot be allocated at the same address.

    Parameters
    ----------
    parameters : iterable of torch.nn.Parameter
        Parameters in their order in the flat vector.
    channels_last : bool
        Whether the vector stores convolution weights with their input channels last.

    Attributes
    ----------
    copied : list of int
        The parameters whose gradients only `gradient` puts into the vector.
    """

    def __init__(
        self, parameters: Iterable[torch.nn.Parameter], *, channels_last: bool = False
    ) -> None:
        self.parameters, self._channels_last = list(parameters), channels_last
        self._shapes = [parameter.shape for parameter in self.parameters]
        self.slices: list[slice] = []
        end = 0
        for parameter in self.parameters:
            start, end = end, end + parameter.numel()
            self.slices.append(slice(start, end))
        sizes = [parameter.numel() for parameter in self.parameters]
        self.copied = [i for i, n in enumerate(sizes) if n >= MIN_COPIED_ELEMENTS]
        self._zeroed = [i for i, n in enumerate(sizes) if 0 < n < MIN_COPIED_ELEMENTS]
        self._cache: OrderedDict[int, FlatViews] = OrderedDict()
        self._model: FlatViews | None = None
        self._gradient: FlatViews | None = None
        self._gradient_parts: list[torch.Tensor] = []
        self._gradient_views: list[torch.Tensor] = []
        self._held: dict[int, torch.Tensor] = {}

    def hold(self, index: int, values: torch.Tensor) -> None:
        """Bind one parameter to `values` from now on, whatever the model."""
        self._held[index], self._model = values, None

    def bind_model(self, x: Array) -> list[torch.Tensor]:
        """Bind the parameters to `x`, and return the tensors that they now view."""
        model = self.views_of(x)
        parts = model.parts
        if self._held:
            parts = [self._held.get(index, part) for index, part in enumerate(parts)]
        if model is not self._model:
            for parameter, part in zip(self.parameters, parts, strict=True):
                parameter.data = part
            self._model = model
        return parts

    def bind_gradient(self, out: Array) -> None:
        """Clear the gradients, and make `out` the vector that receives later ones."""
        gradient = self.views_of(out)
        if gradient is not self._gradient:
            # `.data` gives each part a version counter of its own, and keeps the cached
            # views intact if a module assigns to `.grad.data`.
            self._gradient_parts = [part.data for part in gradient.parts]
            for parameter, part in zip(
                self.parameters, self._gradient_parts, strict=True
            ):
                parameter.grad = part
            self._gradient, self._gradient_views = gradient, gradient.parts
        for index in self.copied:
            self.parameters[index].grad = None
        if not self.copied:
            gradient.whole.zero_()
        elif self._zeroed:
            torch._foreach_zero_([gradient.parts[index] for index in self._zeroed])

    def gradient(self, index: int) -> torch.Tensor:
        """Return a parameter's part of the gradient vector, brought up to date.

        If ``.grad`` was cleared or replaced, as by a module's ``zero_grad``, the new
        gradient is copied into the vector and ``.grad`` is bound to the vector again.
        """
        parameter, part = self.parameters[index], self._gradient_parts[index]
        actual, view = parameter.grad, self._gradient_views[index]
        if actual is not part or not part.is_set_to(view):
            values = None if actual is None else actual.detach()
            part.data = view
            if values is None:
                part.zero_()
            elif values.is_sparse:
                part.zero_().add_(values)
            else:
                part.copy_(values)
            parameter.grad = part
        return part

    def views_of(self, x: Array) -> FlatViews:
        """Return the cached tensor views of the flat vector `x`."""
        key = address(x)
        if key in self._cache:
            self._cache.move_to_end(key)
            return self._cache[key]
        whole = as_tensor(x)
        parts = [
            self._view(whole[part], shape)
            for part, shape in zip(self.slices, self._shapes, strict=True)
        ]
        self._cache[key] = FlatViews(whole, parts)
        if len(self._cache) > MAX_CACHED_VECTORS:
            self._cache.popitem(last=False)
        return self._cache[key]

    def _view(self, values: torch.Tensor, shape: torch.Size) -> torch.Tensor:
        if not self._channels_last or len(shape) != 4:
            return values.view(shape)
        outputs, inputs, height, width = shape
        return values.view(outputs, height, width, inputs).permute(0, 3, 1, 2)

    def clear_cache(self) -> None:
        """Clear the view cache, which releases all vectors except the bound ones."""
        self._cache.clear()
        self._model = self._gradient = None

    def release_gradient(self) -> None:
        """Unbind the gradients, so that their vector can be freed."""
        for parameter in self.parameters:
            parameter.grad = None
        self._gradient, self._gradient_parts, self._gradient_views = None, [], []


class TorchContext:
    """PyTorch's execution context: the device and, on a GPU, the CUDA stream.

    Parameters
    ----------
    purpose : str
        Selects the stream. An optimizer has its own, because a helper thread may take a
        step during a gradient.
    """

    def __init__(self, device: Device, purpose: str = "gradient") -> None:
        self._compute_device = device
        self.device = torch.device("cpu")
        if device.kind == "cuda":
            self.device = torch.device("cuda", device.number)  # type: ignore[attr-defined]
            check_pytorch(likely_platform())  # it may have been loaded after CuPy
            self._limit_memory()
            streams = _dedicated_stream(self.device.index, purpose)
            self._cupy_stream, self._stream = streams

    def _limit_memory(self) -> None:
        """Apply CuPy's memory limit to PyTorch, since the GPU may be shared."""
        limit = self._compute_device.xp.get_default_memory_pool().get_limit()
        if limit:
            _, total = self._compute_device.xp.cuda.runtime.memGetInfo()
            fraction = min(1.0, limit / total)
            torch.cuda.set_per_process_memory_fraction(fraction, self.device)

    @contextmanager
    def on_stream(self) -> Iterator[None]:
        """Order the PyTorch work in this context after this thread's queued GPU work.

        The context does not synchronize, so it must end by reading a value from the
        GPU.

        Raises
        ------
        GpuMemoryError
            If PyTorch runs out of GPU memory.
        """
        if self.device.type == "cpu":
            yield
            return
        self._cupy_stream.follow()
        try:
            with torch.cuda.stream(self._stream):
                yield
        except RuntimeError as error:
            if not is_out_of_gpu_memory(error):
                raise
            # Omit the memory statistics, and the advice on debugging.
            message = ". ".join(str(error).partition("\n")[0].split(". ")[:2])
            raise GpuMemoryError(f"PyTorch reports: {message}") from None

    def sharing(self) -> AbstractContextManager[None]:
        """Return a context in which this thread's CuPy work uses PyTorch's stream."""
        on_host = self.device.type == "cpu"
        return nullcontext() if on_host else self._cupy_stream.current()

    def is_on_stream(self) -> bool:
        """Return whether PyTorch now queues its work on the dedicated stream."""
        if self.device.type == "cpu":
            return True
        current = torch.cuda.current_stream(self.device)
        return bool(current.cuda_stream == self._cupy_stream.handle)

    def seed(self, value: int) -> None:
        """Seed PyTorch's random number generators, which dropout uses, for example."""
        torch.default_generator.manual_seed(value)
        if self.device.type == "cuda":
            torch.cuda.default_generators[self.device.index].manual_seed(value)

    def index_buffer(self, count: int) -> torch.Tensor:
        """Allocate a host buffer for `count` indices, pinned if a GPU is used."""
        pinned = self.device.type == "cuda"
        return torch.empty(count, dtype=torch.int64, pin_memory=pinned)

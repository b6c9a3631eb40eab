"""PyTorch baselines: networks, updates and codecs for the ``bench`` commands.

The networks use ordinary parameters, let PyTorch allocate the gradients, and keep the
data on the module's device. Each call does the same work as a built-in problem's
gradient: it gathers a batch by index, runs the forward and backward passes, and reads
the loss.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch.nn.functional import cross_entropy

from dsgd_bench.arrays import Array, Device
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.problems.data import LabeledData
from dsgd_bench.problems.pytorch.backend_flags import allow_tf32
from dsgd_bench.problems.torch_models import MODELS
from dsgd_bench.tools.bench.gradient_cases import CLASSES, NetworkCase
from dsgd_bench.tools.bench.kernel_cases import Kernel, TorchUpdate

Form = Callable[[NDArray[np.intp]], float]
"""Function that computes the gradient for a batch of indices and returns the loss."""

LATE_STEP = 1e6
"""Step count at which Adam's bias corrections are 1."""

CAST_TYPES = {"fp16": torch.float16, "bfloat16": torch.bfloat16}
"""PyTorch's dtype for each codec that is a cast."""


class TorchReference:
    """One network in PyTorch, in eager and compiled mode."""

    def __init__(
        self, case: NetworkCase, data: LabeledData, device: Device, precision: str
    ) -> None:
        number = getattr(device, "number", 0)
        self._device = torch.device(
            device.kind, number if device.kind == "cuda" else None
        )
        self._precision = precision
        torch.backends.cudnn.benchmark = True  # let cuDNN pick its fastest algorithms
        allow_tf32(precision == "tf32")
        module = MODELS[case.kind](case.shape, CLASSES, **case.options)
        inputs = torch.from_numpy(data.inputs).view(-1, *case.shape)
        self._module = module.to(self._device, inputs.dtype).train()
        self._inputs = inputs.to(self._device)
        self._labels = torch.from_numpy(data.labels).to(self._device)
        self._compiled: Callable[..., torch.Tensor] | None = None

    def load_parameters(self, x: Array) -> None:
        """Load the built-in problem's flat host vector `x` into the module."""
        with torch.no_grad():
            for parameter, part in self._parameter_views(x):
                values = torch.from_numpy(np.ascontiguousarray(part))
                parameter.copy_(values)

    def gradient(self, like: Array) -> Array:
        """Return the last gradient as a flat host vector in the built-in layout."""
        g: Array = np.empty_like(like)
        for parameter, part in self._parameter_views(g):
            part[...] = parameter.grad.cpu().numpy()
        return g

    def _parameter_views(self, x: Array) -> Iterator[tuple[torch.nn.Parameter, Array]]:
        """Yield each parameter with its part of `x`, a view in the parameter's shape.

        The built-in layout is (in, out) for matrices and (out, rows, columns, in) for
        convolutions.
        """
        start = 0
        for parameter in self._module.parameters():
            end = start + parameter.numel()
            part, shape = x[start:end], tuple(parameter.shape)
            if len(shape) == 4:
                channels, in_channels, rows, columns = shape
                part = part.reshape(channels, rows, columns, in_channels)
                part = part.transpose(0, 3, 1, 2)
            elif len(shape) == 2:
                part = part.reshape(shape[1], shape[0]).T
            yield parameter, part
            start = end

    def eager(self, indices: NDArray[np.intp]) -> float:
        """Compute a gradient in eager mode."""
        return self._forward_backward(self._loss, indices)

    def compiled(self, indices: NDArray[np.intp]) -> float:
        """Compute a gradient with `torch.compile`, compiling on the first call."""
        if self._compiled is None:
            self._compiled = torch.compile(self._loss)
        return self._forward_backward(self._compiled, indices)

    def _forward_backward(
        self, loss_function: Callable[..., torch.Tensor], indices: NDArray[np.intp]
    ) -> float:
        device_indices = torch.from_numpy(indices).to(self._device)
        self._module.zero_grad(set_to_none=True)
        with self._autocast():
            loss = loss_function(
                self._inputs[device_indices], self._labels[device_indices]
            )
        loss.backward()
        return float(loss.item())

    def _loss(self, inputs: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        return cross_entropy(self._module(inputs), labels)

    def _autocast(self) -> AbstractContextManager[Any]:
        if self._precision != "bfloat16":
            return nullcontext()
        context: AbstractContextManager[Any] = torch.autocast("cuda", torch.bfloat16)
        return context


def make_fused_step(update: TorchUpdate) -> Kernel:
    """Return the ``step`` of PyTorch's fused optimizer for vectors in host memory.

    The tensors share memory with the vectors, so both implementations see the same
    alignment, page size and cache contents.
    """
    parameter = torch.from_numpy(update.model)
    parameter.grad = torch.from_numpy(update.gradient)
    optimizer_class = getattr(torch.optim, update.optimizer)
    optimizer = optimizer_class([parameter], fused=True, **update.settings)
    state = {name: torch.from_numpy(vector) for name, vector in update.state.items()}
    optimizer.state[parameter] = state | {"step": torch.tensor(LATE_STEP)}
    step: Kernel = optimizer.step
    return step


def make_codec_operations(
    codec: str, values: Array, out: Array, density: float
) -> dict[str, Callable[[], object]]:
    """Return PyTorch's ``encode`` and ``decode`` for a codec, if it has them.

    They read `values` and write `out`, through buffers that are allocated here.
    """
    x, decoded = torch.from_numpy(values), torch.from_numpy(out)
    if codec in CAST_TYPES:
        encoded = x.to(CAST_TYPES[codec])
        return {
            "encode": lambda: encoded.copy_(x),
            "decode": lambda: decoded.copy_(encoded),
        }
    if codec not in ("topk", "top_sparse"):
        return {}
    count, magnitudes = max(1, round(density * values.size)), x.abs()
    indices, selected = torch.empty(count, dtype=torch.int64), x.new_empty(count)

    def encode() -> None:
        torch.abs(x, out=magnitudes)
        torch.topk(magnitudes, count, sorted=False, out=(selected, indices))
        torch.index_select(x, 0, indices, out=selected)

    encode()
    return {
        "encode": encode,
        "decode": lambda: decoded.zero_().scatter_(0, indices, selected),
    }


def use_one_thread() -> None:
    """Limit PyTorch to one thread, like the host kernels."""
    torch.set_num_threads(1)


def has_cuda() -> bool:
    """Return whether PyTorch can use a GPU."""
    return bool(torch.cuda.is_available())


def describe_torch() -> str:
    """Return PyTorch's version and thread count as text."""
    threads = torch.get_num_threads()
    return f"{torch.__version__}, {pluralize(threads, 'thread')}"

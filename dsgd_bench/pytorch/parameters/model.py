"""A rank's PyTorch module, and copies between it and an algorithm's flat vectors.

The parameters keep the memory that the user gave them. They are never bound to a
vector, because an algorithm swaps its vectors and frees them with their MPI windows.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from itertools import compress
from operator import attrgetter, ne
from typing import cast

import numpy as np
import torch

from dsgd_bench import arrays
from dsgd_bench.arrays import HOST, Array, Device, updates
from dsgd_bench.errors import ConfigError, LoopError
from dsgd_bench.problems.pytorch.memory import ParameterViews
from dsgd_bench.pytorch.internals import add_to_tensors, copy_tensors, member_tables
from dsgd_bench.pytorch.parameters import shards, streams

DTYPES = {torch.float32: np.float32, torch.float64: np.float64}

NO_GRADIENT = -0.0
"""Fills the gradient of an unused parameter. It acts as zero, and its sign survives an
all-reduce only if no rank used the parameter, which the optimizer then skips."""

OWN_GRADIENTS: Array = np.zeros(0)
"""Stands for the parameters' ``.grad`` in place of a vector that holds their copy."""

_form = attrgetter("dtype", "device", "shape")


class LocalModel:
    """The trainable parameters of a module, in their order in the flat model.

    If FSDP has sharded the module, the flat model holds only this rank's shards.

    Attributes
    ----------
    names, parameters : list
        The trainable parameters and their names; tied ones once.
    is_sharded : bool
        Whether the parameters are DTensors.
    """

    def __init__(self, module: torch.nn.Module) -> None:
        self.module, self._fsdp_modules = module, shards.reshard(module)
        self.is_sharded = shards.is_sharded(module)
        named = dict(module.named_parameters())
        self._named = {name: p for name, p in named.items() if p.requires_grad}
        self.names: list[str] = list(self._named)
        self.parameters = list(self._named.values())
        if not self.parameters:
            raise ConfigError("the model has no parameter with requires_grad: add one")
        for name, parameter in named.items():
            if torch.nn.parameter.is_lazy(parameter):
                raise ConfigError(
                    f"parameter {name} is uninitialized: call the model once before "
                    "creating its optimizer"
                )
        self._forms = [_form(parameter) for parameter in self.parameters]
        self._record_structure()
        self._views = self.create_views()
        slices = self._views.slices
        self._nonempty = [i for i, part in enumerate(slices) if part.stop > part.start]
        self._starts = np.array([slices[i].start for i in self._nonempty], np.intp)

    def create_views(self) -> ParameterViews:
        """Return a new cache of the parameters' views of vectors."""
        return ParameterViews(self.values)

    def reshard(self) -> None:
        """Drop FSDP's gathered parameters, which would hide a change of the shards."""
        for module in self._fsdp_modules:
            module.reshard()

    @property
    def shapes(self) -> list[tuple[int, ...]]:
        """Shapes of the trainable parameters."""
        return [tuple(value.shape) for value in self.values]

    @property
    def slices(self) -> Sequence[slice]:
        """The parameters' positions in the flat model."""
        return self._views.slices

    @property
    def frozen_names(self) -> list[str]:
        """Names of the parameters that are not trained."""
        return list(self._frozen)

    @property
    def values(self) -> list[torch.Tensor]:
        """The parameters' values, through which a write is invisible to autograd."""
        return [shards.local(parameter).data for parameter in self.parameters]

    def layout_error(self) -> str:
        """Return why the parameters do not fit in one vector; empty if they do."""
        first = self.parameters[0]
        for name, parameter in self._named.items():
            if parameter.dtype not in DTYPES:
                return (
                    f"parameter {name} is {parameter.dtype}: keep trainable parameters "
                    "in float32 or float64, and use torch.autocast for bfloat16"
                )
            if (parameter.dtype, parameter.device) != (first.dtype, first.device):
                return (
                    f"parameter {name} is {parameter.dtype} on {parameter.device}, but "
                    f"the first is {first.dtype} on {first.device}: use one dtype and "
                    "one device for all trainable parameters"
                )
        if first.device.type not in ("cpu", "cuda"):
            return f"the model is on {first.device}: move it to the CPU or a CUDA GPU"
        return ""

    def device(self) -> Device:
        """Return the device that stores the parameters."""
        device = self.parameters[0].device
        return arrays.get_device(device.type, device.index or 0)

    def host_vector(self) -> Array:
        """Return a host vector of zeros, which takes no memory until it is written."""
        size = max(self._views.slices[-1].stop, 1)  # all shards of a rank may be empty
        return np.zeros(size, DTYPES[self.parameters[0].dtype])

    def flatten(self, device: Device = HOST) -> Array:
        """Return a copy of the trainable parameters as one vector on `device`."""
        x = self.host_vector()
        if device is not HOST:
            x = device.xp.zeros(x.size, x.dtype)
        self.copy_to(x)
        self.forget_vectors()
        return x

    def parts(self, x: Array) -> list[torch.Tensor]:
        """Return each parameter's view of a vector, which must not reach the user."""
        streams.order_before_torch(x)
        return self._views.views_of(x).parts

    def copy_to(self, x: Array) -> None:
        """Copy the parameters into `x`."""
        copy_tensors(self.parts(x), self.values)
        self.synchronize()

    def copy_from(self, x: Array) -> None:
        """Copy `x` into the parameters."""
        self.reshard()
        copy_tensors(self.values, self.parts(x))
        self.synchronize()

    def mark_updated(self) -> None:
        """Let autograd reject a backward pass through the parameters' old values."""
        for parameter in self.parameters:
            torch.autograd.graph.increment_version(parameter)

    def forget_vectors(self) -> None:
        """Drop the cached views of vectors, so that their memory can be freed."""
        self._views.clear_cache()

    def _record_structure(self) -> None:
        self._tables = member_tables(self.module)
        self._members = [each for table in self._tables for each in table.values()]
        self._member_ids = list(map(id, self._members))
        trained = set(map(id, self.parameters))
        self._frozen = {
            name: p
            for name, p in self.module.named_parameters()
            if id(p) not in trained
        }

    def check_unchanged(self) -> None:
        """Raise `LoopError` unless the module has the same trainable parameters."""
        self.reshard()
        ids = [id(each) for table in self._tables for each in table.values()]
        if ids != self._member_ids:
            self._check_members()
            self._record_structure()
        have_moved = map(ne, map(_form, self.parameters), self._forms)
        for name in compress(self.names, have_moved):
            raise LoopError(
                f"parameter {name} was moved or converted inside the "
                "DistributedOptimizer block: call model.to() before the block"
            )
        for name, parameter in self._frozen.items():
            if parameter.requires_grad:
                raise LoopError(
                    f"parameter {name} was unfrozen inside the DistributedOptimizer "
                    "block: leave the block, and wrap the optimizer again"
                )

    def _check_members(self) -> None:
        current = {id(p): (name, p) for name, p in self.module.named_parameters()}
        for name, parameter in self._named.items():
            if id(parameter) not in current:
                raise LoopError(
                    f"parameter {name} was replaced inside the DistributedOptimizer "
                    "block: finish building the model before creating its optimizer"
                )
        known = set(map(id, [*self.parameters, *self._frozen.values()]))
        for key, (name, parameter) in current.items():
            if key not in known and parameter.requires_grad:
                raise LoopError(
                    f"parameter {name} was added inside the DistributedOptimizer "
                    "block: leave the block, and wrap the optimizer again"
                )

    def gradient(self, index: int) -> torch.Tensor:
        """Return the dense values of a parameter's gradient, which must exist."""
        gradient = cast(torch.Tensor, self.parameters[index].grad)
        if type(gradient) is torch.Tensor and gradient.layout is torch.strided:
            return gradient.detach() if gradient.requires_grad else gradient
        return shards.local(gradient).detach().to_dense()

    def copy_gradient(self, out: Array, indices: range | None = None) -> None:
        """Copy the gradients of all parameters, or of `indices`, into `out`.

        Gradients that were views of `out` would have to be zeroed and then accumulated,
        which costs more than one copy, and ``zero_grad`` would detach them.
        """
        if out is OWN_GRADIENTS:
            return
        indices = range(len(self.parameters)) if indices is None else indices
        if arrays.on_gpu(out):
            self.queue_gradient_copy(out, indices)
            self.synchronize()
            return
        present = self._copy_gradients(out, indices)
        slices = self._views.slices
        for index in present:  # a real gradient of -0.0 must not pass for a missing one
            part = out[slices[index]]
            if part.size and not part[0] and all(_are_marked([part])):
                part.fill(0.0)

    def queue_gradient_copy(self, out: Array, indices: range) -> None:
        """Queue `copy_gradient` on a GPU, ahead of this thread's next kernels."""
        present = self._copy_gradients(out, indices)
        parts = self._views.views_of(out).parts
        # -0.0 + 0.0 is 0.0, so no real gradient passes for `NO_GRADIENT`.
        add_to_tensors([parts[index].view(-1)[:1] for index in present], 0.0)
        streams.order_after_torch(out)

    def _copy_gradients(self, out: Array, indices: range) -> list[int]:
        """Copy gradients, mark the missing ones, and return the others' indices."""
        parts, present = self.parts(out), []
        for index in indices:
            if self.parameters[index].grad is None:
                parts[index].fill_(NO_GRADIENT)
            else:
                present.append(index)
        if not self._nonempty:
            out.fill(0.0)
        copy_tensors([parts[i] for i in present], list(map(self.gradient, present)))
        return present

    def own_gradients(self) -> list[torch.Tensor]:
        """Return the parameters' dense gradients; a missing one is an expanded zero."""
        return [
            value.new_zeros(()).expand(value.shape)
            if self.parameters[index].grad is None
            else self.gradient(index)
            for index, value in enumerate(self.values)
        ]

    def _present_gradients(self) -> list[torch.Tensor]:
        return [shards.local(p.grad) for p in self.parameters if p.grad is not None]

    def gradient_norm(self, g: Array) -> float:
        """Return the Euclidean norm of a gradient."""
        if g is not OWN_GRADIENTS:
            return updates.norm(g)
        parts = [each.detach().to_dense() for each in self._present_gradients()]
        norms = [torch.linalg.vector_norm(part) for part in parts]
        return math.hypot(*torch.stack(norms).tolist()) if norms else 0.0

    def scale_gradient(self, g: Array, factor: float) -> None:
        """Multiply a gradient by `factor` in place."""
        if factor == 1.0:
            return
        if g is not OWN_GRADIENTS:
            g *= factor
            return
        for gradient in self._present_gradients():
            gradient.detach().mul_(factor)

    def mark_without_gradient(self, out: Array) -> None:
        """Fill `out` with `NO_GRADIENT`, whose sign CuPy's own ``fill`` would drop."""
        arrays.finish(out)
        self._views.views_of(out).whole.fill_(NO_GRADIENT)
        self.synchronize()

    def without_gradient(self, g: Array) -> list[int]:
        """Return the indices of the parameters whose part of `g` is `NO_GRADIENT`."""
        if g is OWN_GRADIENTS:
            return [i for i, p in enumerate(self.parameters) if p.grad is None]
        first, slices = arrays.to_host(g[self._starts]), self._views.slices
        if np.count_nonzero(first) == len(first):
            return []
        marked = np.flatnonzero(np.signbit(first) & (first == 0))
        candidates = [self._nonempty[position] for position in marked]
        return list(compress(candidates, _are_marked(g[slices[i]] for i in candidates)))

    def synchronize(self) -> None:
        """Wait for PyTorch's work on the GPU, which the algorithm's streams do not.

        Synchronizing the whole device would also wait for overlapped NCCL collectives.
        """
        if self.parameters[0].is_cuda:
            torch.cuda.current_stream(self.parameters[0].device).synchronize()

    def snapshot(self) -> dict[str, torch.Tensor]:
        """Return host copies of the trainable parameters and the persistent buffers."""
        return {name: host_copy(tensor) for name, tensor in self._changing().items()}

    def live_state(self) -> dict[str, torch.Tensor]:
        """Return the tensors of a `snapshot` without a copy."""
        return {name: tensor.detach() for name, tensor in self._changing().items()}

    def check_snapshot(self, snapshot: Mapping[str, torch.Tensor]) -> None:
        """Raise `ConfigError` if `snapshot` is from a different model."""
        for name in sorted(snapshot.keys() & self._frozen.keys()):
            raise ConfigError(
                f"parameter {name} is frozen, but is trained in the saved state: "
                "freeze it after load_state_dict() and after the block has begun"
            )
        differing = self._changing().keys() ^ snapshot.keys()
        differing = differing or {
            name
            for name, shape in zip(self.names, self.shapes, strict=True)
            if shape != snapshot[name].shape
        }
        for name in sorted(differing):
            raise ConfigError(
                f"{name} differs between the model and the saved state: load the state "
                "into the model that it was saved from"
            )

    def restore(self, snapshot: Mapping[str, torch.Tensor]) -> None:
        """Copy a `snapshot` into the module; buffers take their saved shapes."""
        for name, tensor in self._changing().items():
            restore_tensor(tensor, snapshot[name])
        self.synchronize()

    def _changing(self) -> dict[str, torch.Tensor]:
        persistent = set(map(id, self.module.state_dict(keep_vars=True).values()))
        buffers = self.module.named_buffers()
        named = self._named | {name: b for name, b in buffers if id(b) in persistent}
        return {name: shards.local(tensor) for name, tensor in named.items()}


def copy_if_different(target: torch.Tensor, source: torch.Tensor) -> None:
    """Copy `source` unless `target` equals it; an expanded constant is not writable."""
    is_dense = target.layout == torch.strided
    if not (is_dense and torch.equal(target.to(source.device), source)):
        target.copy_(source)


def restore_tensor(tensor: torch.Tensor, saved: torch.Tensor) -> None:
    """Give a tensor its saved values, and its saved shape."""
    if tensor.shape == saved.shape:
        copy_if_different(tensor.detach(), saved)
    else:
        tensor.data = saved.to(tensor.device, tensor.dtype, copy=True)


def host_copy(tensor: torch.Tensor) -> torch.Tensor:
    """Return a copy of a tensor's values in host memory."""
    return tensor.detach().to("cpu", copy=True)


def copy_vector(x: Array, device: Device) -> Array:
    """Return a complete copy of `x`, which stays on a GPU only if `device` is one."""
    if not arrays.on_gpu(x):
        return np.array(x)
    if device is HOST:
        return arrays.to_host(x)
    copy = x.copy()
    device.finish()
    return copy


def _are_marked(parts: Iterable[Array]) -> list[bool]:
    """Return which parts hold only negative zeros, with one transfer from a GPU."""
    maxima = [part.view(f"i{part.itemsize}").max(keepdims=True) for part in parts]
    if not maxima:
        return []
    bits = arrays.to_host(np.concatenate(maxima))
    return list(bits == np.iinfo(bits.dtype).min)

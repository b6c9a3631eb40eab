"""Detection of PyTorch modules that modify their own trainable parameters.

The model vector belongs to the algorithm. It may be a temporary copy or memory that
other ranks read, so a change made by the module would be lost or would corrupt an
exchange. Writes that preserve the values, such as a weight cap that is not reached or
``RNN.flatten_parameters``, are harmless and allowed.
"""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager

import torch

from dsgd_bench.arrays import Array
from dsgd_bench.errors import ConfigError
from dsgd_bench.plugins import loader
from dsgd_bench.problems.pytorch.memory import ParameterViews

ALIGNMENT_BYTES = 16
"""Alignment that the GPU kernels of `torch.compile` may rely on."""


class ParameterGuard:
    """Binds a module's parameters to a model vector and checks them for changes.

    Parameters
    ----------
    module : torch.nn.Module
        The module, in training mode.
    views : ParameterViews
        Views of its trainable parameters.
    setting : str
        Value of the problem setting that names the module, for error messages.
    key : str
        Name of that setting.

    Attributes
    ----------
    names : list of str
        Names of the trainable parameters, in the order of the model vector.

    Raises
    ------
    ConfigError
        If two distinct parameters overlap in memory.
    """

    def __init__(
        self,
        module: torch.nn.Module,
        views: ParameterViews,
        setting: str,
        key: str = "module",
    ) -> None:
        self._module, self._views = module, views
        self._subject = f"problem setting {key} = {loader.format_name(setting)}"
        named = dict(module.named_parameters())
        self.names = [name for name, p in named.items() if p.requires_grad]
        self._frozen = {name: p for name, p in named.items() if not p.requires_grad}
        self._slots = [
            (f"{prefix}.{key}".lstrip("."), owner._parameters, key, parameter)
            for prefix, owner in module.named_modules()
            for key, parameter in owner._parameters.items()
            if parameter is not None and parameter.requires_grad
        ]
        self._scratch: dict[int, torch.Tensor] = {}
        self._reject_overlap()

    def error(self, name: str, reason: str) -> ConfigError:
        """Return the error for a parameter that cannot be trained."""
        return ConfigError(f"parameter {name} of {self._subject} {reason}")

    @contextmanager
    def bound_to(self, x: Array, *, isolated: bool = False) -> Iterator[None]:
        """Bind the module's parameters to the model `x` within this context.

        With `isolated`, the module works on a copy that is then compared with `x`.
        That also detects in-place writes through ``.data``, but allocates. Otherwise
        only parameters that were written in an earlier isolated context are copied.

        Raises
        ------
        ConfigError
            If the block changed, replaced, added or unfroze a parameter.
        """
        parameters, parts = self._views.parameters, self._views.bind_model(x)
        copies = self._scratch
        if isolated:
            copies = dict(enumerate(map(_empty_aligned_like, parts)))
        for index, copy in copies.items():
            parameters[index].data = copy.copy_(parts[index])
        versions = [parameter._version for parameter in parameters]
        try:
            yield
            self._check_registration(search=isolated)
            for index, parameter in enumerate(parameters):
                written = parameter._version != versions[index]
                if index in copies or not parameter.is_set_to(parts[index]):
                    self._compare(index, parts[index])
                    if written and index in copies:
                        self._scratch[index] = copies[index]
                elif written:
                    raise self._modified_error(index)
        except BaseException:
            self._views.clear_cache()  # the next block binds every parameter again
            raise

    def _compare(self, index: int, part: torch.Tensor) -> None:
        """Bind a parameter to `part` again, unless its values have changed."""
        parameter = self._views.parameters[index]
        unchanged = parameter.dtype == part.dtype and torch.equal(parameter, part)
        if not unchanged and part.isfinite().all():  # divergence is reported as such
            raise self._modified_error(index)
        parameter.data = part

    def _modified_error(self, index: int) -> ConfigError:
        return self.error(
            self.names[index],
            "is modified by the module, but only the algorithm may change the model; "
            "compute with a modified copy (see torch.nn.utils.parametrize), and "
            "initialize parameters when the module is created",
        )

    def _check_registration(self, *, search: bool) -> None:
        """Reject parameters that were replaced, unfrozen or, with `search`, added."""
        for name, registered, key, parameter in self._slots:
            if key not in registered or registered[key] is not parameter:
                raise self.error(
                    name,
                    "is replaced while the module runs, so it would not be trained; "
                    "keep the Parameter and compute with a tensor derived from it",
                )
        untrained = self._frozen
        if search:
            trained = {id(parameter) for parameter in self._views.parameters}
            named = self._module.named_parameters()
            untrained = {name: p for name, p in named if id(p) not in trained}
        for name, parameter in untrained.items():
            added = name not in self._frozen and parameter.requires_grad
            if added or (parameter.requires_grad and parameter.grad is not None):
                raise self.error(
                    name,
                    "becomes trainable while the module runs, but the model's size "
                    "is fixed; create it with requires_grad in the constructor",
                )

    def _reject_overlap(self) -> None:
        """Reject weights tied by shared memory: the model vector would untie them."""
        groups: dict[int, dict[str, torch.Tensor]] = defaultdict(dict)
        for name, parameter in zip(self.names, self._views.parameters, strict=True):
            groups[parameter.untyped_storage().data_ptr()][name] = parameter
        for group in groups.values():
            if len(group) > 1 and (pair := _overlapping_pair(group)):
                raise self.error(
                    pair[1],
                    f"shares memory with parameter {pair[0]}; tie weights by using one "
                    "Parameter in both places",
                )


def _empty_aligned_like(part: torch.Tensor) -> torch.Tensor:
    """Return a tensor at the same offset from an aligned address as a contiguous one.

    A model is compiled on these copies, and Inductor assumes that a parameter that is
    aligned then stays aligned.
    """
    offset = part.data_ptr() % ALIGNMENT_BYTES // part.element_size()
    return part.new_empty(offset + part.numel())[offset:].view(part.shape)


def _overlapping_pair(tensors: dict[str, torch.Tensor]) -> tuple[str, str] | None:
    """Return the names of two tensors of one storage that have an element in common."""
    names = list(tensors)
    first = tensors[names[0]]
    elements = first.untyped_storage().nbytes() // first.element_size()
    owners = torch.full((elements,), -1, dtype=torch.int32)
    for index, (name, tensor) in enumerate(tensors.items()):
        used = owners.as_strided(tensor.shape, tensor.stride(), tensor.storage_offset())
        if used.numel() and used.max() >= 0:
            return names[int(used.max())], name
        used.fill_(index)
    return None

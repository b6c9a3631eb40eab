"""Buffers of a PyTorch module: running statistics, re-estimated for each evaluation."""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from itertools import count
from typing import Any
from urllib.parse import quote

import numpy as np
import torch
from numpy.typing import NDArray
from torch.nn.modules.instancenorm import _InstanceNorm

from dsgd_bench.problems.sharing import Team

BufferCopies = dict[str, torch.Tensor]
"""Copies of buffers, by name."""

NORM_MOMENTS = ("running_mean", "running_var")

NOISE_SCALES = (0.0, 1.0, 100.0)
"""Sizes of the noise that shows whether an evaluation reads a buffer. A buffer that
only decides a discrete choice, such as a router's bias, needs a large change."""


class ModuleBuffers:
    """Saves, restores and classifies the buffers of a module.

    Parameters
    ----------
    module : torch.nn.Module
        The module, after its first forward pass, so that lazy buffers exist.

    Attributes
    ----------
    norms : list of torch.nn.Module
        Batch and instance norm layers that have running statistics.
    statistics : set of str
        Other buffers whose updates depend on the model or the batch, such as the
        singular vectors of spectral norm; set by `classify`.
    """

    def __init__(self, module: torch.nn.Module) -> None:
        self._module = module
        norms = {name: m for name, m in module.named_modules() if _is_norm(m)}
        self.norms = list(norms.values())
        self._norm_buffers = {
            name for prefix, m in norms.items() for name, _ in m.named_buffers(prefix)
        }
        self.statistics: set[str] = set()
        self._counters: set[str] = set()
        self._initial: BufferCopies = {}
        self._trained: BufferCopies = {}

    @property
    def are_updated(self) -> bool:
        """Whether training changes any buffer; known after `classify`."""
        return bool(self._initial)

    def classify(self, train: Callable[[int], None]) -> None:
        """Find the buffers that training updates, and restore their initial values.

        ``train(k)`` runs a training pass, with another model and batch for each k.
        Buffers that only the first pass changes are caches, and stay filled.
        """
        initial = self._save()
        train(0)
        first = self._save()
        train(1)
        updated = self._changed_since(first) - self._norm_buffers
        if updated:
            second = self._save(updated)
            self._load({name: first[name] for name in updated})
            train(2)
            self.statistics = self._changed_since(second)
            self._counters = updated - self.statistics
            self._trained = self._save(self.statistics)
        self._initial = {
            name: initial.get(name, first[name])
            for name in updated | self._norm_buffers
        }
        self._load(self._initial)

    def ignore_unread(self, evaluate: Callable[[], list[torch.Tensor] | None]) -> None:
        """Clear `statistics` if other values in them leave an evaluation as it is.

        ``evaluate()`` returns the results of one fixed batch, or None if it fails.
        """
        trained, self._trained = self._trained, {}
        if not self.statistics:
            return
        with self.preserved():
            expected = evaluate()
        if expected is None:
            return
        random = torch.Generator().manual_seed(0)
        for scale in NOISE_SCALES:
            values = dict(trained)
            for name, value in trained.items():
                if value.is_floating_point():  # an integer may be an index
                    noise = torch.rand(value.shape, generator=random).to(value)
                    values[name] = value + scale * noise
            with self.preserved():
                self._load(values)
                results = evaluate()
            if results is None or not all(map(torch.equal, expected, results)):
                return
        self.statistics = set()

    @contextmanager
    def preserved(self) -> Iterator[None]:
        """Restore the buffers on exit, so that changes do not affect later training."""
        saved = self._save(self._initial)
        # Non-finite buffers of a diverged run would corrupt its earlier snapshots.
        non_finite = [
            name for name, value in saved.items() if not value.isfinite().all()
        ]
        self._load({name: self._initial[name] for name in non_finite})
        try:
            yield
        finally:
            self._load(saved)

    @contextmanager
    def counters_preserved(self) -> Iterator[None]:
        """Restore counter and schedule buffers on exit, undoing training passes."""
        saved = self._save(self._counters)
        yield
        self._load(saved)

    @contextmanager
    def averaging(self) -> Iterator[None]:
        """Make norm layers average their statistics over all passes in this context.

        The first update has weight 1, so nothing needs to be reset, and a frozen layer
        keeps its statistics however it was frozen.
        """
        with ExitStack() as stack:
            for norm in self.norms:
                if norm.momentum == 0:
                    continue
                stack.callback(setattr, norm, "momentum", norm.momentum)
                norm.momentum = None
                norm.num_batches_tracked.zero_()
                if isinstance(norm, _InstanceNorm):  # it treats momentum None as 0
                    stack.enter_context(norm.register_forward_pre_hook(_mean_hook()))
            yield

    def average_over(self, team: Team, passes: int) -> None:
        """Average the norm layers' statistics over the passes of all ranks; collective.

        `passes` is the number that this rank has made while `averaging`.
        """
        buffers = [getattr(n, name, None) for n in self.norms for name in NORM_MOMENTS]
        moments = [buffer for buffer in buffers if buffer is not None]
        own = torch.cat([moment.flatten() for moment in moments]).cpu().numpy()
        parts = team.collect([(passes, own)] if passes else [])
        total = np.zeros(own.size)
        for weight, values in parts:
            total += weight * values.astype(np.float64)
        mean = torch.from_numpy(total / sum(weight for weight, _ in parts))
        sizes = [moment.numel() for moment in moments]
        for moment, values in zip(moments, mean.split(sizes), strict=True):
            moment.copy_(values.view_as(moment))

    def export(self, prefix: str) -> dict[str, NDArray[Any]]:
        """Return the buffers' bytes along a last axis, since NumPy lacks some types."""
        arrays = {}
        for name, buffer in self._select_checkpointed(prefix).items():
            flat = buffer.detach().cpu().flatten().clone().view(torch.uint8)
            arrays[name] = flat.numpy().reshape(*buffer.shape, buffer.element_size())
        return arrays

    def restore(self, saved: Mapping[str, NDArray[Any]], prefix: str) -> None:
        """Load the result of `export`; a buffer may have grown in the training."""
        for name, buffer in self._select_checkpointed(prefix).items():
            if name in saved:
                values = torch.from_numpy(saved[name]).view(buffer.dtype)[..., 0]
                if values.shape != buffer.shape:
                    buffer.data = buffer.new_empty(values.shape)
                buffer.data.copy_(values)

    def _select_checkpointed(self, prefix: str) -> BufferCopies:
        """Return no caches; a persistent buffer may change too rarely to be found."""
        names = {*self._initial, *self._module.state_dict()} if self.are_updated else ()
        return {
            prefix + quote(name, safe=""): buffer  # a slash would start an HDF5 group
            for name, buffer in self._module.named_buffers()
            if name in names and buffer.layout == torch.strided
        }

    def _save(self, names: Collection[str] | None = None) -> BufferCopies:
        return {
            name: buffer.detach().clone()
            for name, buffer in self._module.named_buffers()
            if buffer.layout == torch.strided and (names is None or name in names)
        }

    def _load(self, snapshot: BufferCopies) -> None:
        for name, buffer in self._module.named_buffers():
            if name in snapshot and snapshot[name].shape == buffer.shape:
                buffer.data.copy_(snapshot[name])

    def _changed_since(self, snapshot: BufferCopies) -> set[str]:
        return {
            name
            for name, buffer in self._module.named_buffers()
            if name in snapshot and not torch.equal(snapshot[name], buffer)
        }


def _is_norm(module: torch.nn.Module) -> bool:
    """Return whether a layer keeps running statistics the way batch norm does."""
    return (
        getattr(module, "running_mean", None) is not None
        and getattr(module, "num_batches_tracked", None) is not None
        and hasattr(module, "momentum")
        and hasattr(module, "reset_running_stats")
    )


def _mean_hook() -> Callable[[torch.nn.Module, object], None]:
    """Return a forward pre-hook that turns a moving average into an arithmetic mean."""
    calls = count(1)

    def set_momentum(norm: torch.nn.Module, _: object) -> None:
        norm.momentum = 1 / next(calls)

    return set_momentum

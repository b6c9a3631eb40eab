"""Gradient hooks that report finished parts of a gradient during the backward pass."""

import weakref
from functools import partial

import torch

from dsgd_bench.problems.base import ReadyCallback
from dsgd_bench.problems.pytorch.memory import ParameterViews, TorchContext
from dsgd_bench.problems.pytorch.parameters import ParameterGuard


class BackwardPass:
    """Runs backward passes and reports each parameter's gradient once it is final.

    Every pass reports one slice per parameter, from the last to the first, whichever
    hooks fire and in whatever order. Ranks therefore form identical buckets even if
    they skip different layers. An unused parameter is reported after the pass.

    The pass runs in the calling thread, and a hook reports immediately. On a GPU the
    kernels are then only queued, but the callback queues its work on the same stream.
    No parameter therefore needs an event or a synchronization.

    Attributes
    ----------
    has_sparse_gradients : bool
        Whether `calibrate` has seen a sparse gradient.
    """

    def __init__(
        self, views: ParameterViews, guard: ParameterGuard, context: TorchContext
    ) -> None:
        self._views, self._guard, self._context = views, guard, context
        self._overlap, self.has_sparse_gradients = True, False
        self._hooked: set[int] = set()
        self._ready: ReadyCallback | None = None
        self._is_running, self._unreported = False, 0
        self._versions: dict[int, int] = {}

    def calibrate(self, loss: torch.Tensor) -> None:
        """Run a backward pass, and disable overlap if hooks can fire too early.

        Reentrant checkpointing runs nested backward passes. Each of them fires the
        hooks again, and their number may depend on the batch. A module's own hooks may
        also change a gradient after it has been accumulated, and its own CUDA streams
        are not ordered with the callback's.
        """
        passes: set[int] = set()
        first_values: dict[int, torch.Tensor] = {}

        def record_pass(_: torch.Tensor) -> None:
            passes.add(torch._C._current_graph_task_id())

        def record_value(index: int, parameter: torch.Tensor) -> None:
            record_pass(parameter)
            self._overlap &= self._context.is_on_stream()
            value = self._views.gradient(index)
            if index not in first_values:  # on the host, to spare a GPU one model
                first_values[index] = value.to("cpu", copy=True)

        def record_layout(gradient: torch.Tensor | None) -> None:
            self.has_sparse_gradients |= gradient is not None and gradient.is_sparse

        handles = []
        for index, parameter in enumerate(self._views.parameters):
            if parameter.requires_grad:
                hook = partial(record_value, index)
                handles.append(parameter.register_post_accumulate_grad_hook(hook))
                handles.append(parameter.register_hook(record_layout))
        if loss.requires_grad:  # otherwise backward() has the clearer message
            handles.append(loss.register_hook(record_pass))
        try:
            self.run(loss, None)
        finally:
            for handle in handles:
                handle.remove()
        if len(passes) > 1 or not all(
            torch.allclose(
                value, self._views.gradient(index).cpu(), 0, 0, equal_nan=True
            )
            for index, value in first_values.items()
        ):
            self._overlap = False

    def run(self, loss: torch.Tensor, ready: ReadyCallback | None) -> None:
        """Write the gradient of `loss` to the vector in use, and report it to `ready`.

        Raises
        ------
        ConfigError
            If a gradient changed after it was reported.
        """
        self._unreported = len(self._views.slices)
        # Each thread has its own cuDNN plans, so all passes must use the same one.
        with torch.autograd.set_multithreading_enabled(False), self._context.sharing():
            self._run_with_hooks(loss, ready if self._overlap else None)
            for index in range(self._unreported):
                self._views.gradient(index)
            while ready is not None and self._unreported:
                self._report_next(ready)

    def _run_with_hooks(self, loss: torch.Tensor, ready: ReadyCallback | None) -> None:
        # A copied gradient would otherwise keep its own memory until the pass ends.
        wanted = self._views.copied if ready is None else range(self._unreported)
        if len(self._hooked) < len(wanted):
            self._register_hooks(set(wanted) - self._hooked)
        self._versions.clear()
        self._ready, self._is_running = ready, True
        try:
            loss.backward()
        finally:
            self._ready, self._is_running = None, False
        for index, version in self._versions.items():
            if self._views.gradient(index)._version != version:
                self._handle_late_change(index)

    def _register_hooks(self, indices: set[int]) -> None:
        """Register hooks that are removed when this object is freed.

        The garbage collector cannot follow a tensor's reference to its hooks, so a
        strong reference back would keep the module and its vectors forever.
        """
        owner = weakref.proxy(self)
        for index in indices:
            if (parameter := self._views.parameters[index]).requires_grad:
                hook = partial(BackwardPass._on_accumulated, owner, index)
                handle = parameter.register_post_accumulate_grad_hook(hook)
                weakref.finalize(self, handle.remove)  # the user may keep the module
        self._hooked |= indices

    def _on_accumulated(self, index: int, _: torch.Tensor) -> None:
        """Record a parameter's gradient, and report those that are next in order."""
        if not self._is_running or index >= self._unreported:
            return
        gradient = self._views.gradient(index)
        if self._ready is not None:
            self._versions[index] = gradient._version
            while self._unreported - 1 in self._versions:
                self._report_next(self._ready)

    def _report_next(self, ready: ReadyCallback) -> None:
        self._unreported -= 1
        ready(self._views.slices[self._unreported])

    def _handle_late_change(self, index: int) -> None:
        """Handle a gradient that changed after its hook, unlike in calibration."""
        self._overlap = False
        if index >= self._unreported:
            raise self._guard.error(
                self._guard.names[index],
                "had its gradient changed after it was sent; checkpoint with "
                "use_reentrant=False, or use an algorithm without buckets and workers "
                "of one rank",
            )

"""The `DistributedOptimizer` of an adapter, whose block a framework's hooks drive."""

import math
import signal
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from typing import Any, Self, cast

import torch
from torch.optim import Optimizer

from dsgd_bench.config.learning_rate import scaling_rule
from dsgd_bench.errors import ConfigError, LoopError
from dsgd_bench.io import printing
from dsgd_bench.io.escape import printable
from dsgd_bench.pytorch.balancing.balancing import (
    STATE_KEY,
    Balancing,
    check_same_sampler,
    warn_of_lost_position,
)
from dsgd_bench.pytorch.balancing.sampler import BalancedSampler
from dsgd_bench.pytorch.balancing.schedules import ScheduleCheck
from dsgd_bench.pytorch.checkpoints import transfer
from dsgd_bench.pytorch.checkpoints.gathered_state import GatheredState
from dsgd_bench.pytorch.checkpoints.state import RankState
from dsgd_bench.pytorch.frameworks import precision, unsupported
from dsgd_bench.pytorch.frameworks.balanced.loaders import Balance
from dsgd_bench.pytorch.frameworks.overrides import do_nothing, overridden
from dsgd_bench.pytorch.job import world
from dsgd_bench.pytorch.optimizer import DistributedOptimizer
from dsgd_bench.pytorch.parameters import averaging
from dsgd_bench.pytorch.parameters.model import LocalModel
from dsgd_bench.pytorch.parameters.strided_step import load_optimizer_states
from dsgd_bench.pytorch.runs.distributed import DistributedRun
from dsgd_bench.pytorch.runs.protocol import Run
from dsgd_bench.pytorch.settings import AlgorithmArgument

CHECKSUMS = "weight_checksums"
"""The key by which a state recognizes the weights of its own checkpoint."""


class ForwardHook:
    """A forward pre-hook that passes the module to `callback`."""

    def __init__(self, callback: Callable[[torch.nn.Module], None]) -> None:
        self._callback = callback

    def __call__(self, module: torch.nn.Module, _inputs: object) -> None:
        self._callback(module)

    def __reduce__(self) -> tuple[Any, ...]:
        # A built-in that returns the inputs, so the pickle loads without this package.
        return getattr, ({}, "get")


class StateDictHook:
    """A ``state_dict()`` pre-hook that tells `callback` how the values are read."""

    def __init__(self, callback: Callable[[str], None]) -> None:
        self._callback = callback

    def __call__(self, _module: object, _prefix: str, keep_vars: bool) -> None:
        if not keep_vars:
            self._callback("state_dict() of")

    def __reduce__(self) -> tuple[Any, ...]:
        self._callback("a copy or pickle of")
        # A built-in that accepts any three arguments.
        return partial, (slice,)


class Method:
    """An adapter's algorithm, and the other arguments of `DistributedOptimizer`."""

    def __init__(
        self,
        algorithm: AlgorithmArgument | None,
        settings: object,
        balance: object = False,
    ) -> None:
        settings = {} if settings is None else settings
        if not isinstance(settings, Mapping) or not all(map(_is_keyword, settings)):
            raise ConfigError(
                f"settings is {settings!r:.60}: pass a dictionary of the keyword "
                'arguments of DistributedOptimizer, such as {"every": 30}'
            )
        for name in {"sampler", "balance"} & set(settings):
            raise ConfigError(
                f"settings has the key {name}: pass balance=True to the adapter itself"
            )
        self.algorithm, self.settings = algorithm, dict(settings)
        self.balance = Balance.read(balance)


def _is_keyword(name: object) -> bool:
    return isinstance(name, str) and name not in ("model", "optimizer", "algorithm")


class ManagedOptimizer(DistributedOptimizer):
    """Shows the averaged model from an evaluation or a save until training goes on.

    Parameters
    ----------
    model, optimizer
        The user's plain model and optimizer.
    remedy : str
        Ends the warning that a rank's own model is evaluated or saved.

    Attributes
    ----------
    loss : tensor or float or None
        The loss of the coming step, if no closure returns it.
    terms : tensor or float or None
        The number of terms of that loss, if ``balance`` has a ``weight``.
    was_skipped : bool
        Whether the last step was skipped, because a scaled gradient overflowed.
    saves_on_each_node : bool
        Whether the first rank of every node needs the result of `state_dict`.
    has_gradient_at_average : bool
        Whether a backward pass has run since `show_average`.
    """

    _is_managed = True

    def __init__(
        self, model: torch.nn.Module, optimizer: Optimizer, method: Method, remedy: str
    ) -> None:
        unsupported.check_model(model)
        unsupported.check_optimizer(optimizer)
        if world.get_world_size() > 1:
            precision.check_precision(model)
        super().__init__(model, optimizer, method.algorithm, **method.settings)
        self._remedy, self._is_loading = remedy, False
        self._average: ExitStack | None = None
        self._hooks = ExitStack()
        self._frozen: list[torch.Tensor] = []
        self._final_checksums: list[int] = []
        self.loss: torch.Tensor | float | None = None
        self.was_skipped = self.saves_on_each_node = False
        self.has_gradient_at_average, self._step_norm = False, math.inf
        self.terms: Any = None
        self._is_balanced = method.balance is not None
        self._count_terms = method.balance.weight if method.balance else None
        self._position: Mapping[str, Any] | None = None

    @property
    def is_running(self) -> bool:
        """Whether the block has begun and not ended."""
        return self._run is not None

    @property
    def can_start(self) -> bool:
        """Whether the block has yet to begin."""
        return self._may_enter

    @property
    def shows_average(self) -> bool:
        """Whether the model holds the average in place of this rank's own model."""
        return self._average is not None

    @property
    def averages_gradients(self) -> bool:
        """Whether the optimizer applies the mean gradient of several ranks."""
        is_grouped = self._settings.ranks_per_worker > 1
        is_global = self.has_identical_models or self._extrapolates
        return self.size > 1 and (is_grouped or is_global)

    @property
    def _extrapolates(self) -> bool:
        """Whether a local model follows the global steps, not its own gradient."""
        is_sgd = type(self.optimizers[0]) is torch.optim.SGD and not self.clips
        return "extrapolates" in self._settings.algorithm.traits and not is_sgd

    @property
    def has_identical_models(self) -> bool:
        """Whether all ranks have the same parameters after each step, as under DDP."""
        return self.size == 1 or "identical" in self._settings.algorithm.traits

    @property
    def clips(self) -> bool:
        """Whether this optimizer clips the gradient, so that the framework must not."""
        return self._settings.max_grad_norm > 0

    @property
    def _mean_gradient_norm(self) -> float | None:
        """The norm of the last averaged gradient, if this rank has clipped it."""
        run = self._run if self.averages_gradients else None
        return run.gradient_norm if isinstance(run, DistributedRun) else None

    @property
    def _can_clip_mean(self) -> bool:
        """Whether clipping belongs after an average, and the algorithm allows that."""
        algorithm = self._settings.algorithm
        can_clip = algorithm.optimizers == "any"
        if "extrapolates" in algorithm.traits:  # SGD must keep its local update
            can_clip = self._extrapolates
        return self.averages_gradients and can_clip

    def clip_mean_gradient(self, max_norm: float) -> None:
        """Take over a framework's clipping if it belongs after an average."""
        if self._can_clip_mean and max_norm > 0 and not self.clips:
            self._settings = replace(self._settings, max_grad_norm=float(max_norm))

    def raise_default_clipping(self, default_norm: float) -> None:
        """Clip at a framework's default times the factor for single workers' Adams.

        The same script under DDP would average the batches of all workers.
        """
        settings = self._settings
        workers = self.size // settings.ranks_per_worker
        classes = type(self.optimizers[0]).__mro__
        is_adam = any("adam" in each.__name__.lower() for each in classes)
        rule = scaling_rule("", "adamw", workers, facts=settings.algorithm)
        if self.clips or not (is_adam and rule.scales_clipping):
            return
        max_norm = default_norm * rule.clip_factor(workers, workers)
        self._settings = replace(settings, max_grad_norm=max_norm)
        if world.get_rank() == 0:
            printing.print_stderr(
                f"dsgd-bench: each worker clips its own gradient, so the default "
                f"threshold is {max_norm:.3g} in place of {default_norm:g}; to choose "
                "one, put max_grad_norm in settings"
            )

    def clip_next_step(self, parameters: list[torch.Tensor], max_norm: float) -> bool:
        """Take over one clipping of the whole gradient, if possible; return whether."""
        if not (self._can_clip_mean and self.is_running and max_norm > 0):
            return False
        given = set(map(id, parameters))
        for parameter in self._module.parameters():
            if parameter.grad is not None and id(parameter) not in given:
                return False
        self._step_norm = min(self._step_norm, float(max_norm))
        return True

    @property
    def balancing(self) -> Balancing:
        """The load balancing that `balance` has set up."""
        return cast(Balancing, self._balancing)

    @property
    def claims_batches(self) -> bool:
        """Whether load balancing gives the ranks different numbers of steps."""
        return self._balancing is not None and self._balancing.claims_batches

    @property
    def has_drawn(self) -> bool:
        """Whether a batch of the sampler awaits its step, or training has ended."""
        feed = self._balancing.feed if self._balancing else None
        return bool(feed and feed.pending) or not self.is_running

    def balance(self, sampler: BalancedSampler, *, equal_steps: bool = False) -> None:
        """Use a sampler from the next step; collective inside the block."""
        sampler._balancing.has_equal_steps = equal_steps
        self._use_sampler(sampler)
        if self._run is not None:
            check_same_sampler(self._world, self._balancing)
            self._start_balancing(self._run, self._guards.model)

    def _start_balancing(self, run: Run, model: LocalModel) -> None:
        super()._start_balancing(run, model)
        self._schedules = ScheduleCheck([])  # a framework's schedule is always global

    def check_accumulation(self, batches: int) -> None:
        """Raise `ConfigError` unless the sampler has `batches` batches in a step."""
        if batches != (expected := self.balancing.options.accumulation_steps):
            raise ConfigError(
                f"the framework accumulates {batches} batches, but balance expects "
                f"{expected}: set the number only in the framework, and keep it fixed"
            )

    def seek(self, epoch: int, step: int) -> None:
        """Begin the sampler's next pass at the framework's step of an epoch."""
        self.balancing.seek(epoch, step, self._position)
        self._position = self.terms = None

    def count_terms(self, batch: Any) -> Any:
        """Add a batch to the weight of the coming step, and return it."""
        if self._count_terms is not None and self.has_identical_models:
            self.terms = (self.terms or 0) + self._count_terms(batch)
        return batch

    @contextmanager
    def global_step(self) -> Iterator[None]:
        """Count any number of steps as one, when the ranks agree on where to stop."""
        with overridden(self._stop, count_step=do_nothing):
            yield
        self._stop.count_step()

    def untimed(self) -> AbstractContextManager[None]:
        """Return a context that is excluded from this rank's measured speed."""
        feed = self._balancing.feed if self._balancing else None
        return nullcontext() if feed is None else feed.untimed()

    def start(self) -> Self:
        """Begin the block, and watch for uses of this rank's own model; collective."""
        self._begin()
        if not self.has_identical_models:
            is_list = isinstance(self._module, torch.nn.ModuleList)
            for module in self._module if is_list else [self._module]:
                self.watch(module, self._check_evaluation)
                hook = StateDictHook(self._warn_of_own_model)
                self._hooks.enter_context(module.register_state_dict_pre_hook(hook))
        return self

    @property
    def _stop_cohort(self) -> int:
        """All ranks, since a framework's checkpoint has a single step."""
        return self.size

    def note_sigterm(self) -> bool:
        """Pass on a SIGTERM that the framework has caught; return if it is awaited."""
        is_awaited = signal.SIGTERM in self._stop.signals
        self._stop.is_received |= is_awaited
        return is_awaited

    def _begin(self) -> None:
        super().start()
        if self.size > 1:
            self._frozen = [p for p in self._module.parameters() if not p.requires_grad]

    def _end(self) -> None:
        super().finish()

    def _close(self, saved: RankState) -> None:
        self._frozen = []
        super()._close(saved)

    def watch(
        self, module: torch.nn.Module, callback: Callable[[torch.nn.Module], None]
    ) -> None:
        """Call `callback` first in each forward pass, until the block ends."""
        handle = module.register_forward_pre_hook(ForwardHook(callback), prepend=True)
        self._hooks.enter_context(handle)

    def _check_evaluation(self, module: torch.nn.Module) -> None:
        is_training = module.training or torch.is_grad_enabled()
        if not (is_training or torch.compiler.is_compiling()):
            self._warn_of_own_model("an evaluation of")

    def _warn_of_own_model(self, use: str) -> None:
        is_harmless = self.shows_average or self._is_loading or not self.steps
        if self.is_running and not is_harmless:
            world.warn_once(
                f"{use} the model gets this rank's own weights, not the average of all "
                f"ranks: {self._remedy}"
            )

    def show_average(self) -> None:
        """Give the model the average until `show_own_model`; collective."""
        if self._world.broken and not self.is_running:
            world.warn_once("a rank has failed, so the model is not the ranks' average")
        elif self.is_running and not self.shows_average:
            self.show_own_model()  # for parameters that have been unfrozen
            with ExitStack() as stack:
                stack.enter_context(self._averaged_with_buffer_writes())
                self._average = stack.pop_all()

    @contextmanager
    def _averaged_with_buffer_writes(self) -> Iterator[None]:
        """Enter `averaged`, but keep the buffers of a model that is loaded in it."""
        with self.averaged():
            buffers = averaging.untrained_tensors(self._module)
            before = {name: averaging.checksum([b]) for name, b in buffers.items()}
            yield
            written = {
                name: buffer.clone()
                for name, buffer in buffers.items()
                if averaging.checksum([buffer]) != before[name]
            }
        averaging.assign_tensors(self._module, written)

    def show_own_model(self) -> None:
        """Give the model this rank's own weights; collective after an unfreezing."""
        if unfrozen := [p for p in self._frozen if p.requires_grad]:
            with ExitStack() as stack:
                if self._balancing is not None:
                    stack.enter_context(overridden(self.balancing, outlasts_block=True))
                self._restart_with(unfrozen)
        average, self._average = self._average, None
        self.has_gradient_at_average = False
        if average is not None:
            average.close()

    def _restart_with(self, unfrozen: list[torch.Tensor]) -> None:
        """End the block, whose vectors lack the `unfrozen`, and begin another."""
        try:
            for parameter in unfrozen:
                parameter.requires_grad_(requires_grad=False)
            self.show_own_model()
            self._guards.check_step()  # a gradient may be waiting for its step
            self._end()
        finally:
            for parameter in unfrozen:
                parameter.requires_grad_()
        if self.rank == 0 and self.steps and not self.has_identical_models:
            world.warn_once(
                f"parameters were unfrozen, so {self._settings.spec.kind} starts anew "
                "from the averaged model, and keeps only the optimizer's state"
            )
        self._saved, self._may_enter = RankState(self.steps), True
        self._begin()

    def add_param_group(self, param_group: dict[str, Any]) -> None:
        """Add parameters of the model to the wrapped optimizer, at any time."""
        self.optimizers[0].add_param_group(param_group)

    @contextmanager
    def loading(self) -> Iterator[None]:
        """Enclose a framework's loader, which restores the weights before the state."""
        self.show_own_model()
        self._is_loading = True
        try:
            yield
        finally:
            self._is_loading = False

    def step(
        self,
        closure: Callable[[], Any] | None = None,
        *,
        loss: torch.Tensor | float | None = None,
        weight: torch.Tensor | float | None = None,
    ) -> Any:
        """Take a step from this rank's own model."""
        if self.has_gradient_at_average and self.steps:
            raise LoopError(
                "the gradient was computed at the averaged model, and not at this "
                "rank's: call the prepared model itself, or put the step in `with "
                "accelerator.accumulate(model):`"
            )
        self.show_own_model()
        steps, loss, self.loss = self.steps, self.loss if loss is None else loss, None
        weight, self.terms = self.terms if weight is None else weight, None

        def compute() -> Any:
            result = closure and closure()
            self.show_own_model()  # the closure may have unfrozen parameters
            self._apply_step_norm()
            return result

        if closure is None:
            self._apply_step_norm()
        result = super().step(closure and compute, loss=loss, weight=weight)
        self.was_skipped = self.steps == steps
        return result

    step.hooked = True  # type: ignore[attr-defined]

    def _apply_step_norm(self) -> None:
        norm, self._step_norm = self._step_norm, math.inf
        if isinstance(self._run, DistributedRun) and not self.clips:
            self._run.clip_gradients(norm if norm < math.inf else 0.0)

    def state_dict(self) -> dict[str, Any]:
        """Return the state of all ranks on rank 0, elsewhere only the groups.

        The call is collective. The result is also a state of the plain optimizer, that
        of rank 0, so a script without the adapter can resume from it.
        """
        showed_average = self.shows_average
        checksums = [self._checksum()] if showed_average else []
        self.show_own_model()
        state = self.gather_state_dict()
        if self.saves_on_each_node:
            state = self._copy_to_nodes(state)
        if showed_average:  # the weights of a checkpoint may not be written yet
            self.show_average()
        if state is None:
            return {"param_groups": self.optimizers[0].state_dict()["param_groups"]}
        if showed_average:  # a second average may be rounded differently
            checksums.append(self._checksum())
        elif not self.is_running:
            checksums = self._final_checksums
        plain: dict[str, Any] = state["ranks"][0]["optimizers"][0]
        return state | plain | {CHECKSUMS: checksums}

    def _copy_to_nodes(self, state: dict[str, Any] | None) -> dict[str, Any] | None:
        """Return the gathered `state` on the first rank of each node; collective."""
        fabric, nodes = self._world, self._world.nodes()
        has_state = fabric.gather(state is not None)
        for rank in map(nodes.index, dict.fromkeys(nodes)):
            if not has_state[rank]:
                is_source = self.rank == has_state.index(True)
                copy = transfer.collect(fabric, {0: state} if is_source else {}, rank)
                state = copy.get(0, state)
        return state

    def _checksum(self) -> int:
        parameters = self._module.parameters()
        return averaging.checksum(p for p in parameters if p.requires_grad)

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Resume from `state_dict`, or from the plain optimizer of a run with DDP."""
        if state_dict.keys() <= {"param_groups"}:
            raise ConfigError(
                "the optimizer's state is empty, since state_dict() returns it only on "
                "rank 0: save it there, and load that file on every rank"
            )
        self.show_own_model()
        self._position = state_dict.get(STATE_KEY)
        warn_of_lost_position(state_dict, is_balanced=self._is_balanced)
        is_gathered = GatheredState.is_saved_in(state_dict)
        is_plain = "param_groups" in state_dict and not is_gathered
        if is_gathered:
            self._check_method(state_dict)
        if is_plain or self._has_other_weights(state_dict):
            self._load_plain(
                {k: state_dict[k] for k in ("state", "param_groups")}
                if is_gathered
                else dict(state_dict)
            )
        else:
            super().load_state_dict(state_dict)

    def _check_method(self, state: Mapping[str, Any]) -> None:
        for key, value in self._method().items():
            if (saved := state.get(key, value)) != value:
                raise ConfigError(
                    f"the checkpoint was saved with {key} {printable(str(saved))}, but "
                    f"is loaded with {key} {value}: resume with the same {key}, or "
                    "start a new run from its weights, such as with from_pretrained() "
                    "or load_from_checkpoint()"
                )

    def _has_other_weights(self, state: Mapping[str, Any]) -> bool:
        """Return whether the ranks' saved models would undo a change of the weights."""
        checksums = state.get(CHECKSUMS)
        if not (self._is_loading and checksums) or self._checksum() in checksums:
            return False
        if self.rank == 0:
            world.warn_once(
                "the checkpoint's weights were changed after training, or other "
                f"parameters are frozen now, so {self._settings.spec.kind} starts anew "
                "from these weights, and keeps only rank 0's optimizer state"
            )
        return True

    def _load_plain(self, state: dict[str, Any]) -> None:
        if self._is_loading and self.is_running:  # the new weights are not an update
            model = LocalModel(self._module).snapshot()
            self._load(RankState(model=model, optimizers=[state]))
        else:
            load_optimizer_states(self.optimizers, [state])

    def finish(self) -> None:
        """End the block if it is open, and leave the average; collective."""
        if self.is_running:
            self.show_own_model()
            self._hooks.close()
            self._end()
            self._final_checksums = [self._checksum()]

    def abandon(self, error: BaseException) -> None:
        """End the block after an exception, and tell the other ranks."""
        self._hooks.close()
        self._fail(error)

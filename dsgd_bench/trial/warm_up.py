"""The untimed warm-up of a trial on MPI ranks: its plan, its gradients and its effects.

A first use can take longer than a whole trial: CuPy compiles a kernel, cuDNN plans a
batch size, or a CUDA graph is captured. The warm-up therefore runs the trial itself,
without its delays, until every phase of the algorithm has occurred.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from math import inf
from typing import Any, NamedTuple, cast

from msgspec import structs

from dsgd_bench import arrays
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.algorithms.facts import Setup, evaluate_amount
from dsgd_bench.arrays import Array, Device
from dsgd_bench.problems.base import Problem, ReadyCallback, extras_of
from dsgd_bench.spec.seeding import restore_generators, save_generators
from dsgd_bench.spec.trial import BudgetSpec, SlowdownSpec, Trial
from dsgd_bench.trial import batch_sizes, devices
from dsgd_bench.trial.worker import Gradient, TrialWorker

WARM_UP_BUDGET = BudgetSpec(steps=3)
"""Budget of a warm-up on the CPU."""

MAX_PERIOD_STEPS = 1000
"""Longest period between two exchanges that a warm-up on a GPU waits for."""

COMPUTED_GRADIENTS = 8
"""Gradients after which the steps of a long period reuse the last one."""

FURTHER_SIZES_SECONDS = 20.0
"""Time limit for the batch sizes that balancing may choose, but is not expected to.

They also get no more than the trial's own time budget."""

NEGLIGIBLE = 1e-9
"""A latency in seconds, or a number of epochs, that is positive but passes at once."""


class WarmUpPlan(NamedTuple):
    """A trial without its delays, with changed algorithm `settings`, for `steps`."""

    trial: Trial
    settings: dict[str, Any]
    steps: int


def plan_warm_up(trial: Trial, ranks: int) -> WarmUpPlan:
    """Return the warm-up of a trial whose algorithm runs on `ranks` ranks."""
    compute = structs.replace(
        trial.compute,
        mode="measured",
        seconds=0.0,
        distribution="constant",
        variation=0.0,
        trace="",
        accumulation=min(2, trial.compute.accumulation),
    )
    links = trial.slowdown.links
    if links.seconds or links.bandwidth:  # exchanges take other paths over slow links
        links = structs.replace(links, seconds=NEGLIGIBLE, bandwidth=0.0)
    trial = structs.replace(trial, compute=compute, slowdown=SlowdownSpec(links=links))
    if compute.device == "cpu":  # the host's kernels are compiled in advance
        return WarmUpPlan(trial, {}, cast(int, WARM_UP_BUDGET.steps))
    algorithm = ALGORITHMS[trial.algorithm.kind]
    setup = algorithm.setup(trial.algorithm.settings, ranks)
    settings = _shorten_initial_phase(algorithm, setup)
    every = setup.settings.get("every")  # a plug-in may give it any meaning
    period = every if isinstance(every, int) else 1
    period = max(1, period, round(evaluate_amount(algorithm.summed, setup)))
    period += round(evaluate_amount(algorithm.delay, setup))
    # The second exchange is the first that may also finish an earlier one.
    steps = bool(settings) + 2 * min(period, MAX_PERIOD_STEPS) + 1
    return WarmUpPlan(trial, settings, steps)


def _shorten_initial_phase(algorithm: Algorithm, setup: Setup) -> dict[str, Any]:
    """Return the settings with which an initial phase lasts for a single step."""
    settings: dict[str, Any] = {}
    length = evaluate_amount(algorithm.warm_up, setup)
    for name, value in setup.settings.items():
        if name in algorithm.epoch_settings and value:
            settings[name] = NEGLIGIBLE
        elif length and value == length:
            shortened = structs.replace(setup, settings={**setup.settings, name: 1})
            if evaluate_amount(algorithm.warm_up, shortened) == 1:
                settings[name] = 1
    return settings


@contextmanager
def warming_up(problem: Problem, device: Device) -> Iterator[None]:
    """Load all GPU kernels, and keep a block's gradients from affecting later ones."""
    if device.kind != "cpu":  # some are used only if messages arrive in a certain order
        arrays.gpu_kernels().compile_all()
    generators = save_generators()
    with extras_of(problem).preserve_state():
        yield
    restore_generators(generators)


class FixedSteps(NamedTuple):
    """A `StepBudget` with which every rank takes the same number of steps."""

    steps: int
    epochs: float = 0.0

    def allows_step(self, steps: int, _elapsed: float) -> bool:
        """Return whether this rank should take another step."""
        return steps < self.steps


class WarmUpGradients:
    """A worker's `gradient_hook` in the warm-up, around the hook that it has.

    If the algorithm balances, one gradient of each batch size precedes the first. They
    use the algorithm's own vectors, because a CUDA graph is bound to their addresses.
    `trial` is the one with its slowdown, and `problem` has no ballast.
    """

    def __init__(self, trial: Trial, problem: Problem, worker: TrialWorker) -> None:
        self._trial, self._problem = trial, problem
        self._worker, self._hook = worker, worker.gradient_hook
        self._needs_sizes = ALGORITHMS[trial.algorithm.kind].balances
        self._gradients = 0

    def __call__(
        self, compute: Gradient, x: Array, out: Array, ready: ReadyCallback | None
    ) -> float:
        """Compute a gradient with `compute`, unless enough have been computed."""
        if self._needs_sizes:
            self._needs_sizes = False
            ignore = None if ready is None else lambda _: None
            self._try_batch_sizes(partial(self._try_size, x, out, ignore))
        self._gradients += 1
        if self._gradients > COMPUTED_GRADIENTS and ready is None:
            return self._worker.loss
        if self._hook is None:
            return compute(x, out, ready)
        return self._hook(compute, x, out, ready)

    def _try_size(
        self, x: Array, out: Array, ready: ReadyCallback | None, size: int
    ) -> None:
        worker, self._gradients = self._worker, 0
        shares = [0] * worker.rank + [size * worker.pooled_batches]
        worker.weighted_gradient(x, out, shares, ready)
        out *= 1.0  # an equal share is weighted only beside dropped stragglers

    def _try_batch_sizes(self, try_size: Callable[[int], None]) -> None:
        """Try the expected sizes, and others as far as is affordable; collective."""
        fabric = self._worker.fabric
        arguments = self._trial, fabric.rank, self._problem
        expected = batch_sizes.expected_batch_sizes(*arguments)
        further = batch_sizes.list_further_batch_sizes(*arguments)

        def try_in_turn() -> Iterator[bool]:
            for size in expected:
                try_size(size)
                yield True
            seconds = min(FURTHER_SIZES_SECONDS, self._trial.budget.seconds or inf)
            deadline = fabric.now() + seconds
            # The trial may never get these sizes, so their errors must not end it.
            with suppress(Exception):
                for size in further:
                    if fabric.now() < deadline:
                        try_size(size)
                        yield True
            if max(further, default=0) > expected[0]:
                devices.empty_torch_cache()
            try_size(expected[0])

        # The agreement shows the watchdog that the ranks make progress.
        turns = try_in_turn()
        while fabric.agree(next(turns, False), any):
            pass

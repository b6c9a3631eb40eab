"""Runs that yield a final validation loss, and the rule that stops hopeless ones."""

import math
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np
from msgspec import Struct, structs
from numpy.typing import NDArray

from dsgd_bench import problems
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.spec.network import NetworkSpec
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study import simulation
from dsgd_bench.tools.sample_factors import regime
from dsgd_bench.tools.sample_factors.final_evaluation import INTERVALS, FinalEvaluation
from dsgd_bench.tools.sample_factors.regime import Regime
from dsgd_bench.tools.sample_factors.workload import workers_of
from dsgd_bench.tools.tuning.backends import MpiBackend, SimulatorBackend
from dsgd_bench.trace import merging
from dsgd_bench.trial import schedule
from dsgd_bench.trial.budget import budget_epochs

VARIABLES = (
    "validation_loss_of_mean",
    "accuracy_of_mean",
    "moment_samples",
    *regime.VARIABLES,
)
"""The trace variables that `_summarize` reads."""

HOPELESS_GAP = 0.05
"""Smallest gap that is hopeless, as a fraction of the rival's whole fall in loss."""


class FinalRun(Struct, frozen=True):
    """The outcome of training one configuration on one seed.

    Attributes
    ----------
    loss : float or None
        Validation loss of the final average model; None if diverged or stopped.
    samples : int
        Samples that all workers together processed.
    history : tuple of float
        Mini-batch losses of a simulated run; see `FinalEvaluation`.
    regime : Regime
        The communication that took place.
    accuracy : float or None
        Held-out accuracy of that model, if the problem has one.
    """

    loss: float | None
    samples: int
    history: tuple[float, ...]
    regime: Regime
    accuracy: float | None = None


def grace_intervals(trial: Trial, epoch_samples: int) -> int:
    """Return the number of a run's intervals in which only divergence stops it.

    A high learning rate often trails until its schedule decays, and then wins. So a run
    gets half of its budget, and continues until its schedule has halved the rate.
    """
    epochs = budget_epochs(trial, workers_of(trial), epoch_samples)
    fitted = schedule.fit_to_budget(trial.optimizer.schedule, epochs)
    halved = (
        k
        for k in range(INTERVALS // 2, INTERVALS + 1)
        if epochs * k / INTERVALS >= fitted.warmup
        and schedule.lr_multiplier(fitted, epochs * k / INTERVALS) <= 0.5 + 1e-9
    )
    return next(halved, INTERVALS // 2)


def is_hopeless(rival: Sequence[float], grace: int, history: Sequence[float]) -> bool:
    """Return whether a run has fallen too far behind a finished run on the same seed.

    In each of its last two intervals, the run must be worse than the rival was after
    half as many samples, and also behind by `HOPELESS_GAP`.
    """
    last = len(history) - 1
    if not grace < last < min(INTERVALS, len(rival)):
        return False
    gap = HOPELESS_GAP * (rival[0] - min(rival))
    return all(
        history[k] > max(rival[k // 2], rival[k] + gap) for k in (last - 1, last)
    )


def run_to_end(
    backend: SimulatorBackend | MpiBackend, trial: Trial, rival: Sequence[float] = ()
) -> FinalRun:
    """Train for the whole budget; in the simulator, only while `rival` can be beaten.

    Raises
    ------
    LaunchError
        If a run on MPI fails or is stopped.
    """
    if isinstance(backend, MpiBackend):
        with backend.launch(trial) as trace:
            variables = {name: trace[name] for name in VARIABLES}
            return _summarize(trial, variables, trace.model_bytes)
    problem = problems.make_for(trial)
    grace = grace_intervals(trial, problem.samples)
    live = FinalEvaluation(trial, problem, partial(is_hopeless, rival, grace))
    shards = simulation.simulate_in_memory(_without_link_costs(trial), problem, live)
    with np.errstate(all="ignore"):  # divergence is a valid result
        variables = merging.assemble(shards)
    model_bytes = next(iter(shards.values())).metadata["model_bytes"]
    return _summarize(trial, variables, model_bytes, live)


def _without_link_costs(trial: Trial) -> Trial:
    """Give a synchronous trial instant links: same result, and faster to simulate."""
    if trial.network is None or not ALGORITHMS[trial.algorithm.kind].synchronous:
        return trial
    instant = NetworkSpec(ranks_per_node=trial.network.ranks_per_node)
    return structs.replace(trial, network=instant)


def _summarize(
    trial: Trial,
    variables: Mapping[str, NDArray[Any]],
    model_bytes: int,
    live: FinalEvaluation | None = None,
) -> FinalRun:
    loss = float(variables["validation_loss_of_mean"][-1])
    is_valid = math.isfinite(loss) and not (live and live.stopped)
    accuracy = float(variables["accuracy_of_mean"][-1])
    return FinalRun(
        loss if is_valid else None,
        int(variables["moment_samples"][-1]),
        tuple(filter(math.isfinite, live.history)) if live else (),
        regime.measure_regime(trial, variables, model_bytes),
        accuracy if is_valid and math.isfinite(accuracy) else None,
    )

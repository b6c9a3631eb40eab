"""The results of one configuration that claims are tested on, and their selection."""

import statistics
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from math import inf

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.config import naming
from dsgd_bench.spec.trial import Trial

Labels = dict[str, str | float | bool]
"""Some or all of the values of `labels_of`."""


@dataclass(frozen=True)
class ConvergenceRun:
    """One run on an objective whose true gradient is known.

    Attributes
    ----------
    gradients : dict of float to float
        Gradients needed at the best constant step size, by the target for the mean
        squared norm of the gradient; infinite if the run was too short.
    length : int
        Gradients that all workers computed.
    """

    gradients: dict[float, float]
    length: int
    mean_staleness: float
    max_staleness: float

    @property
    def missed_target(self) -> bool:
        """Whether the run ended before it reached all targets."""
        return inf in self.gradients.values()

    def at_least(self, target: float) -> float:
        """Return the gradients needed, or the run's length if it missed the target."""
        return min(self.gradients[target], self.length)


@dataclass(frozen=True)
class Observation:
    """The times or the training results of one configuration.

    Attributes
    ----------
    labels : Labels
        Identify the configuration.
    epoch, accuracy : dict of int to float
        Seconds per epoch and final held-out accuracy in percent, by seed.
    convergence : dict of int to ConvergenceRun
        The runs that test a convergence theorem, by seed.
    averagings : float or None
        Pairwise exchanges per gradient.
    staleness, lr : float or None
        Mean staleness, and the learning rate before any decay.
    steps : int or None
        Length of the training in steps per worker; None if only times were taken.
    updates : int or None
        Optimizer steps of the model, if each gradient is one; by default `steps`.
    diverged : bool
        Whether the training diverged on any seed.
    losses, loss_seconds : tuple of float
        Mean mini-batch loss in equal parts of the training, and the mean time at which
        the steps of each part started.
    """

    labels: Labels
    epoch: dict[int, float] = field(default_factory=dict)
    accuracy: dict[int, float] = field(default_factory=dict)
    convergence: dict[int, ConvergenceRun] = field(default_factory=dict)
    averagings: float | None = None
    staleness: float | None = None
    lr: float | None = None
    steps: int | None = None
    updates: int | None = None
    diverged: bool = False
    losses: tuple[float, ...] = ()
    loss_seconds: tuple[float, ...] = ()


def labels_of(study: str, trial: Trial) -> Labels:
    """Return the values by which claims select a trial."""
    spec = trial.algorithm
    servers = ALGORITHMS[spec.kind].servers(spec.settings, trial.ranks)
    return {
        "study": study,
        "algorithm": spec.kind,
        "ranks": trial.mpi_ranks,
        "workers": trial.ranks - servers,
        "straggler": trial.slowdown.factor,
        "latency": trial.slowdown.links.seconds,
        "network": trial.network.name if trial.network else "",
        "optimizer.lr": trial.optimizer.lr,
        "label": naming.label(spec),
        **{f"algorithm.{name}": value for name, value in spec.settings.items()},
    }


def with_changes(labels: Labels, changes: Labels) -> Labels:
    """Return changed labels; another algorithm does not inherit the settings."""
    if "algorithm" in changes:
        labels = {k: v for k, v in labels.items() if not k.startswith("algorithm.")}
    return labels | changes


def observe_times(labels: Labels, group: RunGroup) -> Observation:
    """Return the times per epoch of a configuration's runs."""
    times = {r.trial.seed: r.times.per_epoch for r in group.runs if r.times.per_epoch}
    averagings = statistics.fmean(run.traffic.exchanges or 0.0 for run in group.runs)
    return Observation(labels, epoch=times, averagings=round(averagings, 4))


def observe_training(labels: Labels, group: RunGroup) -> Observation:
    """Return the times and final accuracies of a configuration's runs."""
    runs, facts = group.runs, group.first.trial.facts
    counts = group.first.times.steps_per_rank
    is_step_per_gradient = facts and "per-gradient-lr" in facts.traits
    staleness = [run.staleness.mean or 0.0 for run in runs]
    return replace(
        observe_times(labels, group),
        accuracy={r.trial.seed: 100 * a for r in runs if (a := r.quality.accuracy)},
        staleness=round(statistics.fmean(staleness), 4),
        steps=round(sum(counts) / max(len(counts), 1)),
        updates=sum(counts) if is_step_per_gradient else None,
        diverged=any(run.status == "diverged" for run in runs),
    )


def select(observations: Iterable[Observation], wanted: Labels) -> list[Observation]:
    """Return the observations that have all the wanted labels."""
    return [each for each in observations if wanted.items() <= each.labels.items()]

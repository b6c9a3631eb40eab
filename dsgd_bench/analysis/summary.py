"""From a trace to one row of numbers, and from the rows of a point to one group.

A *row* is one run. A *group* is one point of the study: all runs that differ in nothing
but repeat and seed. Runs that failed stay in their group and are counted.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, TypeVar

import numpy as np
from msgspec.structs import replace

from dsgd_bench.analysis import labels, readings, speed
from dsgd_bench.analysis.algorithm_facts import algorithm_facts
from dsgd_bench.analysis.origin import Origin
from dsgd_bench.analysis.pairs import Paired, Time, difference, paired
from dsgd_bench.analysis.rows import (
    Asked,
    Measure,
    Row,
    per_epoch,
    seconds_to_target,
    shares,
)
from dsgd_bench.analysis.statistics import Estimate, censored_estimate, estimate, median
from dsgd_bench.config import naming
from dsgd_bench.config.identity import trial_id
from dsgd_bench.slowdowns.stored import slowdown_facts, slowed_workers

if TYPE_CHECKING:
    from dsgd_bench.spec.trial import Trial
    from dsgd_bench.trace import Trace


T = TypeVar("T")


@dataclass(frozen=True)
class Group:
    """The runs of one point, combined: counts, medians and intervals.

    Attributes
    ----------
    rows : tuple of Row
        All runs, failed ones included, by repeat.
    """

    rows: tuple[Row, ...]

    @property
    def first(self) -> Row:
        """The run whose labels speak for all."""
        return self.rows[0]

    @property
    def reached(self) -> int:
        """How many runs met the target."""
        return sum(row.reached for row in self.rows)

    @property
    def statuses(self) -> Counter[str]:
        """How many runs ended in which way."""
        return Counter(row.status for row in self.rows)

    @property
    def times(self) -> tuple[float, ...]:
        """Seconds to the target of the runs that met it."""
        return self.values(seconds_to_target)

    @property
    def time_to_target(self) -> Estimate | None:
        """The median in seconds, with misses as infinite; None if no run met it."""
        times = map(seconds_until_target, self.rows)
        ends = [time.seconds for time in times if time and not time.done]
        return censored_estimate(self.times, ends)

    @property
    def time_per_epoch(self) -> Estimate | None:
        """The median over all runs that took steps, seconds."""
        return estimate(self.values(per_epoch))

    @property
    def shares(self) -> dict[str, float]:
        """The share of each span in the workers' time of all runs together."""
        total: Counter[str] = Counter()
        for row in self.rows:
            total.update(dict(row.times.seconds))
        return shares(total)

    def values(self, of: Measure) -> tuple[float, ...]:
        """Return the known values of one number, one per run that has it."""
        found = (of(row) for row in self.rows)
        return tuple(float(value) for value in found if value is not None)

    def against(self, other: "Group", time: "Timed") -> Paired | None:
        """Compare the times of these runs with those of others of the same seeds."""
        return paired(by_repeat(self.rows, other.rows, time))

    def above(self, other: "Group", of: Measure) -> Estimate | None:
        """Return by how much a number of these runs is above that of the others."""
        return difference(by_repeat(self.rows, other.rows, of))

    def median(self, of: Measure) -> float | None:
        """Return the median of one number over the runs that have it."""
        values = self.values(of)
        return median(values) if values else None

    def median_to_target(self, of: Measure) -> float | None:
        """Return the median of a cost to the target, with misses as infinite.

        None if no run has the cost, such as epochs or energy.
        """
        values = self.values(of)
        misses = sum(missed(row) and of(row) is None for row in self.rows)
        return median([*values, *[inf] * misses]) if values else None

    def maximum(self, of: Measure) -> float | None:
        """Return the largest value of one number over the runs that have it."""
        return max(self.values(of), default=None)


def by_repeat(
    rows: Iterable[Row], others: Iterable[Row], of: Callable[[Row], T | None]
) -> list[tuple[T, T]]:
    """Return what runs have beside what others with the same repeat and seed have.

    Parameters
    ----------
    rows, others : iterable of Row
        At most one run of each repeat and seed.
    of : callable
        What is taken of a run; pairs of which one has nothing are left out.
    """
    theirs = {(row.trial.repeat, row.trial.seed): of(row) for row in others}
    found = [(of(row), theirs.get((row.trial.repeat, row.trial.seed))) for row in rows]
    return [
        (own, other) for own, other in found if own is not None and other is not None
    ]


Timed = Callable[[Row], Time | None]
"""When a run was done, or until when it was not; None where it does not tell."""


def seconds_per_epoch(row: Row) -> Time | None:
    """Return the seconds of an epoch, to compare them with another run's."""
    return Time(row.times.per_epoch) if row.times.per_epoch else None


def missed(row: Row) -> bool:
    """Return whether a run exhausted its budget or diverged before its target.

    A crashed or unreadable run is missing data, not a miss.
    """
    ended = row.status in ("reached", "exhausted", "diverged")
    return bool(row.trial.target) and ended and not row.reached


def seconds_until_target(row: Row) -> Time | None:
    """Return the time to target, censored for a miss; None for a run without result."""
    if row.target.seconds is not None:
        return Time(row.target.seconds, resolution=row.target.gap or 0.0)
    if not missed(row):
        return None
    if row.status == "diverged" or not row.quality.curve:
        return Time(inf, done=False)
    return Time(row.quality.curve[-1][0], done=False)


def summarize(trace: "Trace") -> Row:
    """Return the row of one trace, whatever it holds."""
    with np.errstate(all="ignore"):  # a damaged one has infinities
        limits = speed.limits(trace)
        servers = int(np.count_nonzero(trace["serves"] == 1.0))
        return Row(
            trial=asked(trace.trial, trace.study, limits.links, servers=servers),
            status=trace.status,
            reason=trace.reason,
            fabric=trace.fabric,
            interruptions=len(trace.interruptions),
            provenance=trace.provenance,
            progress=trace.progress,
            origin=Origin.of(trace.provenance),
            target=readings.target(trace),
            times=readings.times(trace),
            traffic=readings.traffic(trace),
            staleness=readings.staleness(trace),
            weights=readings.weights(trace),
            quality=readings.quality(trace),
            limits=limits,
        )


def labeled(
    trial: "Trial", *, study: str, status: str, reason: str, fabric: str = ""
) -> Row:
    """Return the row of a run that left no trace, only how it ended."""
    return Row(asked(trial, study), status, reason, fabric)


def asked(trial: "Trial", study: str, links: str = "", *, servers: int = 0) -> Asked:
    """Return what a trial asks for, in words.

    Parameters
    ----------
    trial : Trial
        Of any version: its algorithm may be unknown.
    study : str
        Name of its study.
    links : str
        Rates of the links that it ran on: other links are another point.
    servers : int
        Number of parameter servers, used if the algorithm's facts are unknown.
    """
    factors = labels.factors(trial)
    if links:
        factors["links"] = links
    algorithm = algorithm_facts(trial)
    settings = trial.algorithm.settings
    servers = algorithm.servers(settings, trial.ranks) if algorithm else servers
    slowdown = slowdown_facts(trial)
    return Asked(
        study=study,
        id=trial_id(trial),
        point=trial_id(replace(trial, seed=0, repeat=0, inputs=())),
        factors=factors,
        algorithm=trial.algorithm.kind,
        label=naming.algorithm_label(trial),
        slowdown=labels.slowdown(trial),
        settings=settings,
        slow=slowed_workers(trial, trial.ranks - servers),
        slow_factor=None if trial.slowdown.links.label else slowdown.constant,
        ranks=trial.ranks,
        servers=servers,
        repeat=trial.repeat,
        seed=trial.seed,
        target=labels.target(trial.measure),
        facts=algorithm,
        random_slowdown=slowdown.random,
    )


def combine(rows: Iterable[Row]) -> list[Group]:
    """Return one group per study and point, rows by repeat, in order of appearance."""
    found: dict[object, list[Row]] = {}
    for row in rows:
        point = tuple(sorted(row.trial.factors.items()))
        found.setdefault((row.trial.study, row.fabric, point), []).append(row)
    return [
        Group(tuple(sorted(same, key=lambda row: (row.trial.repeat, row.trial.seed))))
        for same in found.values()
    ]

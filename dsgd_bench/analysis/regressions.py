"""Regression detection between two sets of runs of the same configurations.

Both sets use the same repeats and seeds, so times are compared in pairs. All
configurations are tested as one family of comparisons; see `pairs`.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from dsgd_bench.analysis.labels import fact
from dsgd_bench.analysis.metrics.run_record import Row, seconds_to_target
from dsgd_bench.analysis.stats.paired import Paired, Time, Told, paired, tell, wanted
from dsgd_bench.analysis.summary import (
    Group,
    by_repeat,
    missed,
    seconds_per_epoch,
    seconds_until_target,
)

Point = tuple[str, str, str]
"""Key of comparable runs: the trial without repeat and seed, the fabric, and the link
bandwidths."""


@dataclass(frozen=True)
class Change:
    """Comparison of the earlier and later runs of one configuration.

    Attributes
    ----------
    before, after : Group
        The earlier and the later runs.
    to_target : bool
        True if times to target are compared, False if times per epoch are.
    found : Paired or None
        Ratio of later to earlier times; None if no pair of runs is comparable.
    told : Told
        Result of the significance test, corrected for the number of configurations.
    more : int or None
        Estimated number of additional repeats needed for significance; None if the
        result is already significant or no number of repeats would suffice.
    beyond : bool
        Whether the configuration is significantly slower by more than the tolerance.
    """

    before: Group
    after: Group
    to_target: bool
    found: Paired | None
    told: Told = Told.OPEN
    more: int | None = None
    beyond: bool = False


def points(rows: Iterable[Row]) -> dict[Point, Group]:
    """Group runs by configuration, keeping only the latest run of each trial."""
    found: dict[Point, dict[tuple[int, int], Row]] = {}
    for row in sorted(rows, key=began):
        found.setdefault(point(row), {})[row.trial.repeat, row.trial.seed] = row
    return {
        name: Group(tuple(row for _, row in sorted(runs.items())))
        for name, runs in found.items()
    }


def point(row: Row) -> Point:
    """Return the configuration key of a run, which ignores the study name."""
    return row.trial.point, row.fabric, str(row.trial.factors.get("links", ""))


def began(row: Row) -> str:
    """Return a run's start time, such as "2026-12-01T03:00:00Z"; empty if unknown."""
    return str(fact(row.provenance, "time_utc") or "")


def between(
    before: Iterable[Row], after: Iterable[Row], allowed: float = 0.0
) -> list[Change]:
    """Compare every configuration that occurs in both sets of runs; see `judged`.

    Parameters
    ----------
    before, after : iterable of Row
        Runs that did not fail.
    allowed : float
        Tolerated slowdown as a fraction: 0.05 is 5 %.
    """
    earlier, later = points(before), points(after)
    common = [(earlier[name], later[name]) for name in later if name in earlier]
    return judged(common, allowed)


def judged(pairs: Sequence[tuple[Group, Group]], allowed: float = 0.0) -> list[Change]:
    """Compare (before, after) pairs of groups as one family of significance tests."""
    times = [_times(*groups) for groups in pairs]
    found = [paired(each) for each in times]
    less = 1.0 / (1.0 + allowed)
    shorter = [
        paired([(_scaled(own, less), other) for own, other in each]) for each in times
    ]
    changes = [
        Change(old, new, _to_target(old, new), one)
        for (old, new), one in zip(pairs, found, strict=True)
    ]
    return _told(changes, shorter)


def _scaled(time: Time, factor: float) -> Time:
    return Time(time.seconds * factor, time.done, time.resolution * factor)


def _told(changes: Sequence[Change], shorter: Sequence[Paired | None]) -> list[Change]:
    """Add the test results to the changes that have a paired comparison."""
    places = [place for place, change in enumerate(changes) if change.found]
    found = [one for change in changes if (one := change.found)]
    told = tell(found)
    beyond = tell([one for one in shorter if one])
    judged = list(changes)
    for place, one, word, over in zip(places, found, told, beyond, strict=True):
        pairs = wanted(one, len(found)) if word is Told.OPEN else None
        more = pairs - one.ratio.count if pairs else None
        regressed = over is Told.SLOWER and not _control_missed(changes[place])
        judged[place] = replace(changes[place], told=word, more=more, beyond=regressed)
    return judged


def _control_missed(change: Change) -> bool:
    """Return whether a control missed its target, which is not a regression."""
    facts = change.after.first.trial.facts
    is_control = facts is not None and facts.control
    return is_control and change.to_target and any(map(missed, change.after.rows))


def _to_target(before: Group, after: Group) -> bool:
    """Return whether any of the runs has a time to target."""
    return any(map(seconds_to_target, (*before.rows, *after.rows)))


def _times(before: Group, after: Group) -> list[tuple[Time, Time]]:
    """Return the (after, before) times of every repeat that both groups have."""
    time = seconds_until_target if _to_target(before, after) else seconds_per_epoch
    return by_repeat(after.rows, before.rows, time)

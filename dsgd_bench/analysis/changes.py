"""What became faster or slower between two times at which the same points were run.

Both have run the same repeats with the same seeds, so times are compared pair by pair,
and all points are judged together: see `pairs`.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from dsgd_bench.analysis.labels import fact
from dsgd_bench.analysis.pairs import Paired, Time, Told, paired, tell, wanted
from dsgd_bench.analysis.rows import Row, seconds_to_target
from dsgd_bench.analysis.summary import (
    Group,
    by_repeat,
    missed,
    seconds_per_epoch,
    seconds_until_target,
)

Point = tuple[str, str, str]
"""What makes runs comparable: the trial but for repeat and seed, the fabric, and the
rates of the links."""


@dataclass(frozen=True)
class Change:
    """One point, before and after.

    Attributes
    ----------
    before, after : Group
        Its runs.
    to_target : bool
        Whether times are those to the target; else they are those per epoch.
    found : Paired or None
        Times after over times before; None where no two runs can be compared.
    told : Told
        Whether the repeats tell a difference, judged together with all other points.
    more : int or None
        About how many more repeats would; None where none is needed, or where no number
        will do.
    beyond : bool
        Whether the point is surely slower by more than is allowed.
    """

    before: Group
    after: Group
    to_target: bool
    found: Paired | None
    told: Told = Told.OPEN
    more: int | None = None
    beyond: bool = False


def points(rows: Iterable[Row]) -> dict[Point, Group]:
    """Return the runs by point; of a trial that was run several times the last run."""
    found: dict[Point, dict[tuple[int, int], Row]] = {}
    for row in sorted(rows, key=began):
        found.setdefault(point(row), {})[row.trial.repeat, row.trial.seed] = row
    return {
        name: Group(tuple(row for _, row in sorted(runs.items())))
        for name, runs in found.items()
    }


def point(row: Row) -> Point:
    """Return the point that a run is of, whatever its study is called."""
    return row.trial.point, row.fabric, str(row.trial.factors.get("links", ""))


def began(row: Row) -> str:
    """Return when a run began, by its provenance: "2026-12-01T03:00:00Z", or ``""``."""
    return str(fact(row.provenance, "time_utc") or "")


def between(
    before: Iterable[Row], after: Iterable[Row], allowed: float = 0.0
) -> list[Change]:
    """Compare every point that has runs before and after, see `judged`.

    Parameters
    ----------
    before, after : iterable of Row
        Runs that did not fail.
    allowed : float
        By which share a point may be slower: 0.05 is 5 %.
    """
    earlier, later = points(before), points(after)
    common = [(earlier[name], later[name]) for name in later if name in earlier]
    return judged(common, allowed)


def judged(pairs: Sequence[tuple[Group, Group]], allowed: float = 0.0) -> list[Change]:
    """Compare groups of runs with those of the same point before, all together."""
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
    """Add what the repeats tell, by all that is known at all."""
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
    """Say whether there are times to a target: one run that took any is enough."""
    return any(map(seconds_to_target, (*before.rows, *after.rows)))


def _times(before: Group, after: Group) -> list[tuple[Time, Time]]:
    """Return the times after and before of every repeat that both have."""
    time = seconds_until_target if _to_target(before, after) else seconds_per_epoch
    return by_repeat(after.rows, before.rows, time)

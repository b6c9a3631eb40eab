"""Before/after comparison of two sets of runs, as tables, FOM lines and messages.

The two sets have common configurations, but need not be ordered in time: they can also
come from two MPI libraries or two machines.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from dsgd_bench.analysis import definitions
from dsgd_bench.analysis.metrics.run_record import Row
from dsgd_bench.analysis.regressions import Change, Point, between, point, points
from dsgd_bench.analysis.stats.paired import Told, fewest
from dsgd_bench.analysis.summary import Group
from dsgd_bench.errors import ConfigError
from dsgd_bench.history import provenance_diff, regression_table
from dsgd_bench.history.regression_table import Changed
from dsgd_bench.history.run_set import Runs, counted
from dsgd_bench.io.escape import plain
from dsgd_bench.report import legacy_warning
from dsgd_bench.report.export import fom
from dsgd_bench.report.tables import renderers, results

FEW = 4
"""Maximum number of configurations that a message lists; the rest are counted."""


@dataclass(frozen=True)
class Compared:
    """The performance changes between two sets of runs.

    Attributes
    ----------
    before, after : Runs
    changes : tuple of Change
        One entry per configuration that occurs in both sets.
    allowed : float or None
        Tolerated slowdown as a fraction (0.05 is 5 %); None for no regression check.
    """

    before: Runs
    after: Runs
    changes: tuple[Change, ...]
    allowed: float | None = None

    @classmethod
    def of(cls, before: Runs, after: Runs, allowed: float | None = None) -> "Compared":
        """Compare two sets of runs.

        Raises
        ------
        ConfigError
            If the sets have no configuration in common.
        """
        mixed = _mixed_points(before, after)
        earlier, later = (_comparable(runs.rows, mixed) for runs in (before, after))
        changes = between(earlier, later, allowed or 0.0)
        if not changes:
            raise ConfigError(_apart(before, after))
        return cls(before, after, tuple(changes), allowed)

    @property
    def beyond(self) -> list[Change]:
        """The configurations that are significantly slower by more than `allowed`."""
        return [change for change in self.changes if change.beyond]

    @property
    def blind(self) -> str:
        """A message if there are too few repeats for any significance, else ``""``."""
        judged = [change.found.ratio for change in self.changes if change.found]
        most = max((ratio.count for ratio in judged), default=0)
        needed = fewest(max(len(judged), 1))
        if most >= needed:
            return ""
        configurations = counted(len(self.changes), "configuration")
        return (
            f"with {counted(most, 'repeat')} of {configurations}, no difference can be "
            f"statistically significant: set study.repeats to at least {needed}"
        )

    def lines(self) -> Iterator[str]:
        """Yield FOM lines: each configuration's time ratio, and counts of changes."""
        for change in (each.change for _, study in self._studies for each in study):
            if change.found:
                name, ratio = self._name(change.after), change.found.ratio
                yield fom.line(f"after_over_before[{name}]", ratio.value, "1")
                yield fom.line(f"after_over_before_low[{name}]", ratio.low, "1")
                yield fom.line(f"after_over_before_high[{name}]", ratio.high, "1")
        told = [change.told for change in self.changes]
        yield fom.line("points", len(told), "count")
        yield fom.line("points_faster", told.count(Told.FASTER), "count")
        yield fom.line("points_slower", told.count(Told.SLOWER), "count")
        if self.allowed is not None:
            yield fom.line("points_beyond", len(self.beyond), "count")

    def terminal(self, *, columns: int | None = None) -> str:
        """Return the time changes, environment differences and omitted runs as text.

        Parameters
        ----------
        columns : int, optional
            Line width in characters; by default the terminal's width.
        """
        limit = renderers.width() if columns is None else columns
        parts = []
        for name, changed in self._studies:
            table = regression_table.table(changed)
            parts += [plain(f"{name}:"), renderers.text(table, limit)]
            parts += [*results.notes(table, []), ""]
        old = [row for change in self.changes for row in change.before.rows]
        new = [row for change in self.changes for row in change.after.rows]
        names = (self.before.name, self.after.name)
        parts += [renderers.text(provenance_diff.table(names, old, new), limit), ""]
        return "\n".join([*parts, *map(plain, self._sentences())])

    def _sentences(self) -> Iterator[str]:
        earlier, later = points(self.before.rows), points(self.after.rows)
        yield from self._legacy_warnings()
        yield from self._left_out(self.before, earlier, later)
        yield from self._left_out(self.after, later, earlier)
        if self.allowed is not None and not self.blind:
            which = self._few([change.after for change in self.beyond]) or "none"
            percent = 100 * self.allowed
            yield f"Significantly slower by more than {percent:g} %: {which}."

    def _legacy_warnings(self) -> Iterator[str]:
        """Yield a warning if any compared run uses the legacy time to target."""
        groups = [g for change in self.changes for g in (change.before, change.after)]
        if not any(definitions.has_legacy(group.rows) for group in groups):
            return
        yield f"Warning: some runs use {legacy_warning.CAUSE}."
        mixed = _mixed_points(self.before, self.after)
        if affected := [c.after for c in self.changes if point(c.after.first) in mixed]:
            yield (
                "Other runs use the current definition, so only the time per epoch is "
                f"compared for: {self._few(affected)}."
            )
        yield legacy_warning.REMEDY

    def _left_out(
        self, runs: Runs, own: Mapping[Point, Group], other: Mapping[Point, Group]
    ) -> Iterator[str]:
        """Yield messages about the runs that are excluded from the comparison."""
        alone = [group for name, group in own.items() if name not in other]
        if alone:
            yield f"Only in {runs.name}: {self._few(alone)}."
        again = len(runs.rows) - sum(len(group.rows) for group in own.values())
        if again:
            yield (
                f"Excluded from {runs.name}: {counted(again, 'earlier run')} of "
                "trials that were run again."
            )
        yield from runs.left_out()

    @cached_property
    def _studies(self) -> list[tuple[str, list[Changed]]]:
        return list(regression_table.studies(self.changes))

    def _few(self, groups: Sequence[Group]) -> str:
        names = [self._name(group) for group in groups[:FEW]]
        more = len(groups) - FEW
        return "; ".join([*names, *([f"and {more} more"] if more > 0 else [])])

    def _name(self, group: Group) -> str:
        """Return a configuration's name, as used in both FOM lines and messages."""
        return self._named[point(group.first)]

    @cached_property
    def _named(self) -> dict[Point, str]:
        every = points(self.before.rows) | points(self.after.rows)
        rows = {name: group.first for name, group in every.items()}
        named = fom.names(list(rows.values()), seeds=False)
        return {
            name: named[row.trial.study, row.trial.id] for name, row in rows.items()
        }


def _mixed_points(before: Runs, after: Runs) -> set[Point]:
    """Return common configurations that mix legacy and current times to target."""
    earlier, later = points(before.rows), points(after.rows)
    return {
        name
        for name in earlier.keys() & later.keys()
        if definitions.is_mixed(earlier[name].rows + later[name].rows)
    }


def _comparable(rows: Sequence[Row], mixed: set[Point]) -> list[Row]:
    """Return the runs, clearing the time to target of configurations in `mixed`."""
    return [
        replace(row, target=replace(row.target, seconds=None))
        if point(row) in mixed
        else row
        for row in rows
    ]


def _apart(before: Runs, after: Runs) -> str:
    """Return the error message for two sets of runs that cannot be compared."""
    for runs in (before, after):
        if not runs.rows:
            return f"{runs.name} has no valid finished run: there is nothing to compare"
    groups = [list(points(runs.rows).values()) for runs in (before, after)]
    return (
        f"{before.name} and {after.name} have no configuration in common: in the most "
        f"similar pair, {provenance_diff.apart(*groups)}"
    )

"""The method by which runs are compared unless their kind of study has its own."""

from collections.abc import Iterator, Sequence

from dsgd_bench.analysis import corrections
from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.stats.medians import Estimate
from dsgd_bench.report.tables import results
from dsgd_bench.report.tables.numbers import MISSING, format_si
from dsgd_bench.report.tables.table import TableSection
from dsgd_bench.tools.history import regression_table
from dsgd_bench.tools.history.provenance_diff import ValueSets
from dsgd_bench.tools.history.regression_table import ChangeRow
from dsgd_bench.tools.history.regressions import TimeChange, compare_groups, config_key
from dsgd_bench.tools.history.run_set import RunSet
from dsgd_bench.tools.history.sweep_pairing import pair_sweeps

TO_TARGET_UNIT = "s to target"

UPDATE_RATE = "simulated update rate"

GroupPairs = Sequence[tuple[RunGroup, RunGroup]]
"""The earlier and the later runs of each configuration."""


class TimeMethod:
    """Comparison of times to target, or of times per epoch.

    A kind of study overrides what differs for it, and is listed in `methods`.
    """

    def applies_to(self, run: RunMetrics) -> bool:  # noqa: ARG002
        """Return whether this method can compare a run."""
        return True

    def align(self, before: RunSet, after: RunSet) -> tuple[RunSet, RunSet]:
        """Return both sets with equal configuration keys for comparable runs."""
        return before, after

    def select(self, groups: Sequence[RunGroup]) -> Sequence[RunGroup]:
        """Return the configurations of one side that are meant to be compared."""
        return groups

    def pair(self, before: Sequence[RunGroup], after: Sequence[RunGroup]) -> GroupPairs:
        """Return each later configuration that has an earlier one to compare with."""
        earlier = pair_sweeps(before, after)
        return [(old, x) for x in after if (old := earlier.get(config_key(x.first)))]

    def find_successions(self, runs: Sequence[RunMetrics]) -> GroupPairs:  # noqa: ARG002
        """Return the measurements of an archive that continue another configuration."""
        return ()

    def compare(self, pairs: GroupPairs) -> list[TimeChange]:
        """Return the ratios, with intervals that are widened for their number."""
        return compare_groups(pairs)

    def find_changes(self, pairs: GroupPairs) -> list[TimeChange]:
        """Like `compare`, but without a ratio across a repair of dsgd-bench."""
        comparable = {
            index: pair
            for index, pair in enumerate(pairs)
            if not corrections.separates(*pair)
        }
        tested = self.compare(list(comparable.values()))
        changes = dict(zip(comparable, tested, strict=True))
        return [
            changes.get(index) or TimeChange(old, new, to_target=False, ratio=None)
            for index, (old, new) in enumerate(pairs)
        ]

    def figures(self, groups: Sequence[RunGroup]) -> tuple[str, list[Estimate | None]]:
        """Return the unit and the figures of one configuration's measurements."""
        if any(group.reached for group in groups):
            return TO_TARGET_UNIT, [group.time_to_target for group in groups]
        return "s per epoch", [group.time_per_epoch for group in groups]

    def name_config(self, group: RunGroup) -> str:  # noqa: ARG002
        """Return the name of a configuration in the words of the tables, or ``""``."""
        return ""

    def sections(self, rows: Sequence[ChangeRow]) -> Iterator[TableSection]:
        """Yield the tables of one study, with their notes."""
        table = regression_table.comparison_table(rows)
        yield TableSection("", table, results.notes(table, []))

    def overviews(
        self,
        before: RunSet,  # noqa: ARG002
        after: RunSet,  # noqa: ARG002
    ) -> Iterator[TableSection]:
        """Yield tables about all runs of the two sets, and not only the paired ones."""
        yield from ()

    def setting_differences(
        self, changes: Sequence[TimeChange]
    ) -> dict[str, ValueSets]:
        """Return the settings that differ although the runs are paired."""
        before, after = (
            [describe_hardware(group.first) for group in groups]
            for groups in ([c.before for c in changes], [c.after for c in changes])
        )
        values = {
            name: ({each[name] for each in before}, {each[name] for each in after})
            for name in before[0]
        }
        return {name: sides for name, sides in values.items() if sides[0] != sides[1]}

    def invalid_results(self, changes: Sequence[TimeChange]) -> int:  # noqa: ARG002
        """Count the configurations whose later runs finished, but must fail a check."""
        return 0


def describe_hardware(run: RunMetrics) -> dict[str, str]:
    """Return the settings of a run that belong to its machine, by their names."""
    settings = run.trial.factors
    described = {
        "device": str(settings.get("compute.device", MISSING)),
        "simulated network": str(settings.get("network.name") or MISSING),
        "simulated GPU path": str(settings.get("network.staging.transport", MISSING)),
    }
    for name, key, unit in (
        ("simulated link rate", "network.inter_node.bandwidth", "bit/s"),
        ("simulated rate in a node", "network.intra_node.bandwidth", "bit/s"),
        ("simulated latency", "network.inter_node.latency", "s"),
        (UPDATE_RATE, "network.update.rate", "bit/s"),
        ("throttled link rate", "slowdown.links.bandwidth", "bit/s"),
        ("gradient time", "compute.seconds", "s"),
    ):
        value = settings.get(key)
        described[name] = format_si(value, unit) if value else MISSING
    return described

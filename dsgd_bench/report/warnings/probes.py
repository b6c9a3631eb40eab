"""The warning about faulty probes."""

from collections.abc import Iterator, Sequence

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.doubts import ProbeFaults, list_faults
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.conditions import describe_configs


def describe_faults(
    configs: Sequence[ConfigSummary], faults: ProbeFaults
) -> Iterator[str]:
    """Yield the rows whose form a faulty probe has chosen, with the remedy."""
    affected = [config for config in configs if list_faults(config, faults)]
    if not affected:
        return
    found = {x.description for config in affected for x in list_faults(config, faults)}
    remedy = "add --rerun-disturbed to the command"
    if affected[0].group.first.fabric == "virtual":
        remedy = "simulate the study with another --results folder"
    yield (
        f"A probe {join_names(sorted(found), 'or')}, so these rows may not have trained"
        f" in their best form: {describe_configs(affected, configs)}. To probe and"
        f" train again, {remedy}."
    )

"""Warning about algorithms that are competitive although they sent nothing."""

from collections.abc import Iterator
from math import inf

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.report import verdict
from dsgd_bench.report.evidence import WarningContext

NO_TRAFFIC = "no-traffic"


def check_no_traffic(context: WarningContext) -> Iterator[str]:
    """Warn about algorithms that send nothing yet come close to the best time."""
    names = [
        config.algorithm
        for result in verdict.decide(context.lines)
        if result.winner and result.measure == verdict.TO_TARGET
        for config in result.lines
        if _sent_nothing(config)
        and median_seconds(config)
        <= verdict.MAX_CONTROL_RATIO * median_seconds(result.winner)
        < inf
    ]
    for name in dict.fromkeys(names):
        yield (
            f"The workers of {name} never communicate during training, yet they reach"
            f" the target within {verdict.MAX_CONTROL_RATIO:g} times the best time,"
            " with their local models or one final average. This workload does not need"
            " communication; set a tighter target or use a harder problem."
        )


def _sent_nothing(config: ConfigSummary) -> bool:
    return not config.is_control and all(
        run.trial.workers > 1 and run.traffic.bytes_out == 0
        for run in config.group.rows
    )

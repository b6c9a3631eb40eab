"""Warning about algorithms that are competitive although they sent nothing."""

from collections.abc import Iterator
from math import inf

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.report import verdict
from dsgd_bench.report.evidence import Evidence

KIND = "no-traffic"


def no_traffic(evidence: Evidence) -> Iterator[str]:
    """Warn about algorithms that send nothing yet come close to the best time."""
    names = [
        line.algorithm
        for result in verdict.decide(evidence.lines)
        if result.winner and result.measure == verdict.TO_TARGET
        for line in result.lines
        if _sent_nothing(line)
        and median_seconds(line)
        <= verdict.CONTROL_FACTOR * median_seconds(result.winner)
        < inf
    ]
    for name in dict.fromkeys(names):
        yield (
            f"The workers of {name} never communicate during training, yet they reach"
            f" the target within {verdict.CONTROL_FACTOR:g} times the best time,"
            " with their local models or one final average. This workload does not need"
            " communication; set a tighter target or use a harder problem."
        )


def _sent_nothing(line: ConfigSummary) -> bool:
    return not line.is_control and all(
        row.trial.workers > 1 and row.traffic.bytes_out == 0 for row in line.group.rows
    )

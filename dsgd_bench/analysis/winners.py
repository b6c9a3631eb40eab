"""The times by which the rows of a condition are ranked."""

from collections.abc import Sequence
from math import inf

from dsgd_bench.analysis.comparison import ConfigSummary, share_seeds
from dsgd_bench.analysis.metrics.run_record import RunMetrics, per_epoch

FAILED_STATUSES = ("crashed", "diverged", "unreadable")


def median_seconds(summary: ConfigSummary) -> float:
    """Return the median time to target, or per epoch where the study has no target.

    It is taken over the seeds that the condition's rows share. Runs that missed the
    target count as infinite. The result is also infinite if any run failed in a way
    that leaves its time unknown. A race has its own rule; see `RunGroup`.
    """
    group = summary.compared
    if group.first.trial.target:
        time, unknown = group.time_to_target, ("crashed", "unreadable")
        failed = any(summary.group.statuses[status] for status in unknown)
    else:
        time = group.time_per_epoch
        failed = any(summary.group.statuses[status] for status in FAILED_STATUSES)
    return inf if time is None or failed else time.value


def median_of_pair(first: ConfigSummary, other: ConfigSummary) -> tuple[float, float]:
    """Return `median_seconds` of two rows over all the seeds that these two share."""
    own, others = share_seeds([first, other])
    return median_seconds(own), median_seconds(others)


def sort_by_time(summaries: Sequence[ConfigSummary]) -> list[ConfigSummary]:
    """Sort configurations by `median_seconds`, with missed targets last."""
    return sorted(summaries, key=median_seconds)


def list_contenders(configs: Sequence[ConfigSummary]) -> list[ConfigSummary]:
    """Return the configurations that can win."""
    return [config for config in configs if config.can_win]


def split_sides(
    configs: Sequence[ConfigSummary],
) -> tuple[list[ConfigSummary], list[ConfigSummary]]:
    """Return the rivals and the forms of all-reduce that can win, fastest first."""
    ranking = sort_by_time([x for x in configs if x.can_win and x.has_result])
    rivals = [config for config in ranking if not config.trial.is_all_reduce]
    return rivals, [config for config in ranking if config.trial.is_all_reduce]


def keep_best_forms(configs: Sequence[ConfigSummary]) -> list[ConfigSummary]:
    """Return the first configuration of each name, preferring those that can win."""
    best: dict[str, ConfigSummary] = {}
    for config in (*list_contenders(configs), *configs):
        best.setdefault(config.name, config)
    return [config for config in configs if best[config.name] is config]


def read_final_loss(config: ConfigSummary) -> float:
    """Return the median final loss; infinite if it is unknown."""
    loss = config.compared.median(lambda run: run.quality.loss)
    return loss if loss is not None and loss < inf else inf


def run_seconds(run: RunMetrics) -> float:
    """Return the time of one run, as `median_seconds` does for a configuration."""
    time = run.target.seconds if run.trial.target else per_epoch(run)
    return inf if time is None else time

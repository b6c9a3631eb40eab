"""The rows beside a result's pair: equally fast rivals, and an untold all-reduce."""

from collections.abc import Sequence
from math import inf

from dsgd_bench.analysis.comparison import ConfigSummary, count_rivals
from dsgd_bench.analysis.decision.result import Basis, Result, compare_runs
from dsgd_bench.analysis.winners import list_contenders, median_of_pair
from dsgd_bench.spec.forms import DROP_STRAGGLERS
from dsgd_bench.spec.tuning import TOLERANCE


def find_close_rivals(
    result: Result, configs: Sequence[ConfigSummary]
) -> tuple[ConfigSummary, ...]:
    """Return the best form of each other rival that is within 10 % of the best one."""
    best = result.rival
    if best is None or best.trial.is_all_reduce:
        return ()
    close = []
    for config in list_contenders(configs):
        if config.trial.is_all_reduce or config.name == best.name:
            continue
        ratio = _compare_times(config, best, result)
        if ratio is not None and ratio <= 1 + TOLERANCE:
            close.append((ratio, config))

    by_name: dict[str, ConfigSummary] = {}
    for _, config in sorted(close, key=lambda pair: pair[0]):
        by_name.setdefault(config.name, config)
    return tuple(by_name.values())


def is_told(config: ConfigSummary | None) -> bool:
    """Return whether a row leaves out the ranks that the study names as slow."""
    return bool(config and config.trial.settings.get(DROP_STRAGGLERS))


def compare_untold(result: Result, configs: Sequence[ConfigSummary]) -> Result | None:
    """Return `Result.untold`, as the rows' own runs give it."""
    rival = result.rival
    if not (rival and result.is_over_all_reduce and is_told(result.baseline)):
        return None
    basis = Basis.RACE if result.basis is Basis.RACE else Basis.RUNS
    compared = []
    for config in list_contenders(configs):
        is_untold = config.trial.is_all_reduce and not is_told(config)
        if is_untold and max(median_of_pair(config, rival)) < inf:
            untold = compare_runs(rival, config, basis, rivals=count_rivals(configs))
            if untold:
                compared.append(untold)
    return min(compared, key=lambda untold: untold.speedup or inf, default=None)


def _compare_times(
    config: ConfigSummary, other: ConfigSummary, result: Result
) -> float | None:
    """Return a row's time over another's; None unless both reached the target.

    Both times have the same source, because a run may be lucky where seeds are not.
    """
    if result.basis is Basis.SIMULATED_SEEDS:
        estimated = {id(time.config): time.seconds for time in result.times}
        if id(config) in estimated and id(other) in estimated:
            return estimated[id(config)] / estimated[id(other)]
    seconds, other_seconds = median_of_pair(config, other)
    if seconds < inf and 0.0 < other_seconds < inf:
        return seconds / other_seconds
    return None

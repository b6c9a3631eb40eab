"""The forms that all-reduce must have run before a row is "the best all-reduce"."""

from collections.abc import Sequence

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.spec.forms import DROP_STRAGGLERS

WITHOUT_STRAGGLER = "without the slow rank"


def list_missing_forms(configs: Sequence[ConfigSummary]) -> list[str]:
    """Return the untried forms that suit a condition; each can follow "all-reduce"."""
    condition = configs[0].trial
    trials = [config.trial for config in configs if config.trial.is_all_reduce]
    has_run = {}
    if condition.has_random_delays:
        has_run["with accumulation"] = any(trial.accumulation > 1 for trial in trials)
    elif 0 < condition.slow_ranks < condition.workers:
        balanced = [trial for trial in trials if trial.facts and trial.facts.balances]
        drops = {bool(trial.settings.get(DROP_STRAGGLERS)) for trial in balanced}
        has_run["with load balancing"] = False in drops
        has_run[WITHOUT_STRAGGLER] = True in drops
    if labels.PARAMETERS_KEY in condition.factors:
        has_run["with overlap"] = any(not trial.is_reference for trial in trials)
    return [form for form, ran in has_run.items() if not ran]

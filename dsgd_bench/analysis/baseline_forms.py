"""The forms that all-reduce must have run before a row is "the best all-reduce"."""

from collections.abc import Sequence

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.display_names import read_slow_links
from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.spec import communication
from dsgd_bench.spec.forms import DROP_STRAGGLERS

WITHOUT_STRAGGLER = "without the slow rank"


def list_missing_forms(configs: Sequence[ConfigSummary]) -> list[str]:
    """Return the untried forms that suit a condition; each can follow "all-reduce"."""
    condition = configs[0].trial
    trials = [config.trial for config in configs if config.trial.is_all_reduce]
    choices = [trial.choice for trial in trials if trial.choice and trial.choice.role]
    if has_probed_forms(configs):
        return []
    if choices:  # the probes have predicted every form, also those that did not train
        is_plain = all(choice.accumulations == [1] for choice in choices)
        return ["with accumulation"] if is_plain and condition.has_random_delays else []
    has_run = {}
    if condition.has_random_delays:
        has_run["with accumulation"] = any(trial.accumulation > 1 for trial in trials)
    elif 0 < condition.slow_ranks < condition.workers:
        balanced = [trial for trial in trials if trial.facts and trial.facts.balances]
        drops = {bool(trial.settings.get(DROP_STRAGGLERS)) for trial in balanced}
        has_run["with load balancing"] = False in drops
        has_run[WITHOUT_STRAGGLER] = True in drops
    has_slow_links = bool(read_slow_links(condition).label)
    if has_slow_links or labels.PARAMETERS_KEY in condition.factors:
        has_run["with overlap"] = any(not trial.is_reference for trial in trials)
    if has_slow_links:  # `[forms]` may have predicted or probed that these gain nothing
        has_run["with 16 bits and accumulation"] = any(map(_suits_slow_links, trials))
    return [form for form, ran in has_run.items() if not ran]


def has_probed_forms(configs: Sequence[ConfigSummary]) -> bool:
    """Return whether probes have chosen among the forms of all-reduce."""
    cells = [config.trial.cell for config in configs if config.trial.is_all_reduce]
    return any(cell.role and cell.row for cell in cells)


def _suits_slow_links(trial: TrialInfo) -> bool:
    is_narrow = bool(communication.sixteen_bit_dtype(trial.settings))
    is_chosen = trial.cell.row or labels.PARAMETERS_KEY in trial.factors
    return bool(trial.choice or (is_narrow and (trial.accumulation > 1 or is_chosen)))

"""The searches that several conditions share, and the duration of all searches.

A synchronous algorithm takes the same steps under any straggler, so these conditions
share one search, and only time its choice. That excludes balancing, local steps,
compression, plug-ins, and a budget in seconds.
"""

from collections.abc import Hashable, Sequence
from dataclasses import replace

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis import tuning_cost
from dsgd_bench.plugins import loader
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.estimates import durations
from dsgd_bench.tools.tuning.tasks import SearchTask
from dsgd_bench.tools.tuning.tuner import SHARED_SUFFIX, Tuner


def find_sources(
    tasks: Sequence[SearchTask], stand_ins: Sequence[Trial], tuner: Tuner
) -> list[int]:
    """Return, for each task, the index of the task whose search it takes.

    A search that has already begun is always continued.
    """
    first: dict[Hashable, int] = {}
    sources = []
    for index, (task, trial) in enumerate(zip(tasks, stand_ins, strict=True)):
        facts = ALGORITHMS[trial.algorithm.kind]
        key = tuning_cost.identify_search(trial.flat(), facts), repr(task.ranges)
        source = first.setdefault(key, index)
        if loader.is_pinned(trial.algorithm.kind):  # its settings may affect its timing
            source = index
        sources.append(index if tuner.open_log(trial).runs else source)
    return sources


def estimate_seconds(
    stand_ins: Sequence[Trial], sources: Sequence[int], tuner: Tuner
) -> float | None:
    """Return the time of the runs that the logs lack, in one process, if known."""
    options, total = tuner.options, 0.0
    for index, trial in enumerate(stand_ins):
        is_searched = sources[index] == index
        owner = tuner if is_searched else replace(tuner, log_suffix=SHARED_SUFFIX)
        log = owner.open_log(trial)
        if not log.seeds.isdisjoint(tuner.study_seeds):  # these runs come last
            continue
        seconds = durations.estimate_trial(trial, is_search=True)
        if seconds is None:
            return None
        candidates = options.trials if is_searched else 0
        checks = len(tuner.study_seeds)
        total += seconds * tuning_cost.count_budgets(candidates, options.seeds, checks)
    return total

"""The further rounds of ``forms.contenders``, for a side that misses its prediction.

If a side's best time, averaged over its search and its run, exceeds the prediction of
an omitted form by `CLOSE_FACTOR`, the best such form is searched and trained too.

The rounds are derived anew from the stored runs, so a requeued job repeats them.
"""

import math
import statistics
from collections import defaultdict
from collections.abc import Collection, Sequence

from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.config.cells import open_forms
from dsgd_bench.config.cells.form_choice import CLOSE_FACTOR
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import TraceError
from dsgd_bench.spec.contenders import MISS_FACTOR
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study import node_choice
from dsgd_bench.trace import open_trace, trials
from dsgd_bench.trace.trials import TrialLocator

FURTHER_ROUNDS = 2


def find_challengers(
    costs: node_choice.Costs,
    losers: Collection[int],
    places: TrialLocator,
    failed: Collection[str],
) -> set[int]:
    """Return the keys of the `losers` that train after all.

    `costs` has predicted seconds, and `failed` the ids of the trials that have failed
    in this command. A round begins when all trials of the earlier ones have ended.
    """
    sides = [_group_repeats(costs, keys) for keys in node_choice.list_sides(costs)]
    omitted = set(losers)
    for _ in range(FURTHER_ROUNDS):
        trained = [
            trial
            for key, (trial, _) in costs.items()
            if trial.contends and key not in omitted
        ]
        if not all(
            places.of(trial).ready.exists() or trial_id(trial) in failed
            for trial in trained
        ):
            break
        for forms in sides:
            omitted -= set(_find_challenger(costs, forms, omitted, places))
    return set(losers) - omitted


def _group_repeats(costs: node_choice.Costs, keys: Sequence[int]) -> list[list[int]]:
    """Return the keys of each form of a side."""
    forms = defaultdict(list)
    for key in keys:
        forms[trial_id(open_forms.find_first_repeat(costs[key][0]))].append(key)
    return [forms[name] for name in sorted(forms)]


def _find_challenger(
    costs: node_choice.Costs,
    forms: Sequence[list[int]],
    omitted: Collection[int],
    places: TrialLocator,
) -> list[int]:
    """Return a side's best omitted form, if the trained ones are clearly slower."""
    waiting = [keys for keys in forms if keys[0] in omitted]
    if not waiting:
        return []
    best = min(waiting, key=lambda keys: costs[keys[0]][1])
    measured = math.inf
    for keys in forms:
        if keys[0] not in omitted:
            seconds = _measure_time([costs[key][0] for key in keys], places)
            measured = min(measured, seconds)
    return best if measured > CLOSE_FACTOR * costs[best[0]][1] else []


def _measure_time(repeats: Sequence[Trial], places: TrialLocator) -> float:
    """Return a form's mean time to target over its search and its runs.

    The search may have run in another condition, so it contributes only its samples.
    """
    times: list[float] = []
    for folder in map(places.of, repeats):
        stored = trials.read_trial(folder) if folder.ready.exists() else None
        if stored is None:
            continue
        try:
            run = summarize(open_trace(folder.trace))
        except TraceError:  # the report names an unreadable trace
            continue
        search = stored.choice.search if stored.choice else None
        per_epoch = run.times.per_epoch
        if not (search and search.has_reached_target and per_epoch):
            times.append(run.target.seconds or math.inf)
            continue
        if not times:
            times += [per_epoch * epochs for epochs in search.charged_epochs]
        times.append(run.target.seconds or MISS_FACTOR * search.budget * per_epoch)
    return statistics.geometric_mean(times) if times else math.inf

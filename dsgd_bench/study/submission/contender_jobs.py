"""The trials of the one job that each size gets under ``forms.contenders``.

A job chooses among the trials that it lists. It therefore lists all trials of its size,
even finished and omitted ones, and arrives at the choices of the jobs before it.
"""

import math
from collections.abc import Sequence
from dataclasses import replace

from msgspec import structs

from dsgd_bench.batch.groups import TrialGroup
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import contender_rounds, node_choice
from dsgd_bench.trace import trials
from dsgd_bench.trace.trials import TrialLocator


def add_competitors(study: Study, group: TrialGroup) -> TrialGroup:
    """Return a single job with all trials of its size, if some of its own contend."""
    # The further seeds of --confirm take their forms from the first ones.
    repeats = study.tables.get("study", {}).get("repeats", 1)
    if not any(trial.contends and trial.repeat < repeats for trial in group.trials):
        return group
    size = group.ranks, group.trials[0].nodes
    listed = tuple(x for x in study.trials if (x.mpi_ranks, x.nodes) == size)
    batch = group.batch
    if batch.array > 1:  # its stages follow each other
        batch = structs.replace(batch, array=1)
    return replace(group, trials=listed, batch=batch)


def find_reopened(planned: Sequence[Trial], places: TrialLocator) -> list[Trial]:
    """Return the trials that an earlier command has omitted, but this one trains.

    It may lack the option or the row that won, or a further round may be due.
    """
    if not any(trial.choice and places.of(trial).omitted.exists() for trial in planned):
        return []
    reopened, costs = [], {}
    for key, trial in enumerate(planned):
        stored = trials.read_trial(places.of(trial)) if trial.choice else None
        if not (stored and stored.choice and stored.contends):
            continue
        if trial.contends:
            prediction = stored.choice.prediction
            costs[key] = stored, (prediction and prediction.seconds) or math.inf
        else:
            reopened.append(trial)
    losers = set(node_choice.find_losers(costs))
    losers -= contender_rounds.find_challengers(costs, losers, places, failed=())
    reopened += [planned[key] for key in costs if key not in losers]
    return [trial for trial in reopened if places.of(trial).omitted.exists()]

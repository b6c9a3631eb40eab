"""The confirmations of releases 0.10.0 to 0.13.0, which their folders still report.

The first seeds chose a rival and a form of all-reduce, and only new seeds tested them,
so the interval is not widened. The folder's `command_record` stores each confirmation.

A confirmation gives the result until both rows have run further repeats, or until a row
is faster than the pair's member of its own side on every shared seed. That row must
have been added later, or have more runs than the confirmation.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from math import inf

from dsgd_bench.analysis.aggregation import pair_by_repeat
from dsgd_bench.analysis.comparison import (
    ConfigSummary,
    select_seeds,
    share_seeds,
    split_by_condition,
)
from dsgd_bench.analysis.decision.estimate import find_record
from dsgd_bench.analysis.decision.result import Basis, Result, compare_runs
from dsgd_bench.analysis.winners import median_seconds, run_seconds, split_sides
from dsgd_bench.spec.tuning import TOLERANCE
from dsgd_bench.trace.command_record import ConfirmationRecord, StoredConfirmations

NEW_SEEDS = 6
"""Number of seeds that a confirmation adds."""


@dataclass(frozen=True)
class Confirmation:
    """A confirmation that has started in one condition.

    Attributes
    ----------
    leader, baseline : ConfigSummary
        The best rival and the best all-reduce, with all their runs.
    stored : ConfirmationRecord
        The ids and the seeds of its trials.
    is_complete : bool
        Whether both rows have a result on every new seed.
    result : Result or None
        The result of the new seeds, once they are complete.
    """

    leader: ConfigSummary
    baseline: ConfigSummary
    stored: ConfirmationRecord
    is_complete: bool
    result: Result | None

    def record(self) -> dict[str, object]:
        """Return the confirmation as JSON values."""
        result = self.result or Result()
        return {
            "leader": self.leader.algorithm,
            "baseline": self.baseline.algorithm,
            "seeds": self.stored.seeds,
            "is_complete": self.is_complete,
            "speedup": result.speedup,
            "speedup_interval": result.interval,
            "speedup_is_significant": result.rival_wins,
        }


def find_confirmations(
    configs: Sequence[ConfigSummary], stored: StoredConfirmations
) -> list[Confirmation]:
    """Return a condition's confirmations that have ended or can go on, in order."""
    rows = {run.trial.id: config for config in configs for run in config.group.runs}
    inferred = _infer_record(configs, stored)
    found = []
    for record in (*filter(None, [inferred]), *stored.records):
        leader = next((rows[x] for x in record.leader if x in rows), None)
        baseline = next((rows[x] for x in record.baseline if x in rows), None)
        if leader is None or baseline is None:
            continue
        is_complete = all(
            row.has_result and row.group.seeds >= set(record.seeds)
            for row in (leader, baseline)
        )
        result = None
        if is_complete:
            result = compare_runs(leader, baseline, Basis.NEW_SEEDS, seeds=record.seeds)
        # Finished trials may be absent from an answer, as after another placement.
        if is_complete or not stored.finished.issuperset(record.trials):
            found.append(Confirmation(leader, baseline, record, is_complete, result))
    return found


def outvote_first_misses(
    configs: Sequence[ConfigSummary], stored: StoredConfirmations
) -> list[ConfigSummary]:
    """Return a study's rows; a confirmed one that missed at first gets all its seeds.

    The seeds that all rows share would leave it without a time, and so without a rank.
    """
    missed = set()
    for members in split_by_condition(configs).values() if stored.records else ():
        for confirmation in find_confirmations(members, stored):
            advised = confirmation.result.advised if confirmation.result else None
            if advised and median_seconds(advised) == inf:
                missed.add(advised.trial.id)
    return [replace(x, shared=None) if x.trial.id in missed else x for x in configs]


def find_confirmed_result(
    configs: Sequence[ConfigSummary], confirmations: Sequence[Confirmation]
) -> Result | None:
    """Return the result of the latest confirmation that still stands."""
    for confirmation in reversed(confirmations):
        result = confirmation.result
        if result is None or _is_displaced(configs, confirmation):
            continue
        advised = result.advised
        if advised and advised.can_win and median_seconds(advised) < inf:
            return result
    return None


def _is_displaced(configs: Sequence[ConfigSummary], confirmation: Confirmation) -> bool:
    pair, stored = (confirmation.leader, confirmation.baseline), confirmation.stored
    last = max(repeat for repeat, _ in stored.runs)
    if all(row.group.runs[-1].trial.repeat > last for row in pair):
        return True
    for member, side in zip(pair, split_sides(configs), strict=True):
        for config in side:
            runs = config.group.runs
            is_new = not any(run.trial.id in stored.forms for run in runs)
            # Simulated seeds have chosen the pair over a row that was lucky in its run.
            if is_new and len(runs) < NEW_SEEDS:
                is_new = not (find_record(config) and find_record(member))
            times = pair_by_repeat(runs, member.group.runs, run_seconds)
            is_faster = bool(times) and all(own < other for own, other in times)
            if is_faster and (is_new or len(runs) > NEW_SEEDS):
                return True
    return False


def _infer_record(
    configs: Sequence[ConfigSummary], stored: StoredConfirmations
) -> ConfirmationRecord | None:
    """Recognize a confirmation of 0.10.0, whose pair has `NEW_SEEDS` more runs."""
    requests = {}
    for config in configs:
        found = (stored.former_runs.get(run.trial.id) for run in config.group.runs)
        if requested := next(filter(None, found), None):
            requests[id(config)] = requested
    former = [config for config in configs if id(config) in requests]
    ran = {run.trial.id for config in former for run in config.group.runs}
    ended = {
        key: {name: run for name, run in runs.items() if name in ran}
        for key, runs in requests.items()
    }
    # Only the requests show a confirmation that was interrupted.
    return _infer_from_counts(former, ended) or _infer_from_counts(former, requests)


def _infer_from_counts(
    configs: Sequence[ConfigSummary],
    runs: Mapping[int, Mapping[str, tuple[int, int]]],
) -> ConfirmationRecord | None:
    """Infer it from the repeat and seed of each trial, by the `id` of its row."""
    counts = {len(own) for own in runs.values()}
    if not counts or counts != {min(counts), min(counts) + NEW_SEEDS}:
        return None
    count, firsts = min(counts), []
    for config in configs:
        seeds = {seed for _, seed in sorted(runs[id(config)].values())[:count]}
        if config.group.seeds.isdisjoint(seeds):
            return None
        firsts.append(select_seeds(config, seeds))
    firsts = share_seeds(firsts)
    rivals, forms = split_sides(firsts)
    if not (rivals and forms):
        return None
    pair = rivals[0], forms[0]
    lead = compare_runs(*pair, Basis.RUNS)
    if lead is None or (lead.speedup or 0.0) < 1 + TOLERANCE:
        return None
    own_runs = {
        id(x): runs[id(config)] for x, config in zip(firsts, configs, strict=True)
    }
    leader, baseline = (own_runs[id(row)] for row in pair)
    if min(len(leader), len(baseline)) == count:
        return None
    return ConfirmationRecord(
        leader=(rivals[0].trial.id, *list(leader)[count:]),
        baseline=(forms[0].trial.id, *list(baseline)[count:]),
        runs=tuple(leader.values())[count:],
        forms=tuple(row.trial.id for row in firsts if row.trial.is_all_reduce),
    )

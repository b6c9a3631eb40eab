"""Confirmation of a lead: the first seeds choose a pair, and only new seeds test it.

The pair is the fastest row of a condition, and the form of all-reduce that is best on
average. The test sees none of the runs that chose them, so it is one comparison,
whatever the number of rows. The folder's `command_record` stores each confirmation.

A new pair is tested if another row beats the leader clearly or on every shared seed. It
is also tested if another form of all-reduce beats the tested one on every shared seed,
and was added later or has at least seven runs. The answer then still states the earlier
result.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from math import inf
from typing import NamedTuple

from dsgd_bench.analysis.comparison import ConfigSummary, select_seeds, share_seeds
from dsgd_bench.analysis.expected_times import ExpectedSamples, choose_best_on_average
from dsgd_bench.analysis.leader import Lead, measure_lead, paired_speedup
from dsgd_bench.analysis.stats.alpha_spending import unanimous_pairs
from dsgd_bench.analysis.ties import find_closeness, is_due_to_shared_cores
from dsgd_bench.analysis.winners import (
    leads_every_repeat,
    median_seconds,
    sort_by_time,
)
from dsgd_bench.spec.tuning import TOLERANCE
from dsgd_bench.trace.command_record import ConfirmationRecord, StoredConfirmations

NEW_SEEDS = unanimous_pairs(1)
"""Number of seeds that a confirmation adds."""


class Pair(NamedTuple):
    """The two rows to compare."""

    leader: ConfigSummary
    baseline: ConfigSummary


@dataclass(frozen=True)
class Confirmation:
    """A confirmation that has started in one condition.

    Attributes
    ----------
    leader, baseline : ConfigSummary
        The pair, with all their runs.
    stored : ConfirmationRecord
        The ids and the seeds of its trials.
    is_complete : bool
        Whether both rows have a result on every new seed.
    is_superseded : bool
        Whether later runs have shown another form of all-reduce to be faster.
    """

    leader: ConfigSummary
    baseline: ConfigSummary
    stored: ConfirmationRecord
    is_complete: bool
    is_superseded: bool

    @cached_property
    def lead(self) -> Lead:
        """The lead over the baseline on the new seeds."""
        leader, baseline = (
            select_seeds(config, self.stored.seeds)
            for config in (self.leader, self.baseline)
        )
        return replace(measure_lead(leader, baseline, candidates=2), over=self.baseline)

    @property
    def has_held(self) -> bool:
        """Whether the leader was the faster row on the new seeds too."""
        return self.lead.ratio is not None and self.lead.ratio.value < 1.0

    @property
    def has_later_repeats(self) -> bool:
        """Whether both rows have run further repeats since."""
        last = max(repeat for repeat, _ in self.stored.runs)
        rows = self.leader, self.baseline
        return all(row.group.runs[-1].trial.repeat > last for row in rows)

    def record(self) -> dict[str, object]:
        """Return the confirmation as JSON values."""
        lead = self.lead if self.is_complete else None
        return {
            "leader": self.leader.algorithm,
            "baseline": self.baseline.algorithm,
            "seeds": self.stored.seeds,
            "is_complete": self.is_complete,
            "speedup": lead.speedup if lead else None,
            "speedup_interval": lead.interval if lead else None,
            "speedup_is_significant": bool(lead and lead.significant),
        }


def choose_pair(
    configs: Sequence[ConfigSummary],
    earlier: Sequence[Confirmation] = (),
    expected: Mapping[str, ExpectedSamples] | None = None,
) -> Pair | None:
    """Return the pair that a new confirmation would test in a condition.

    There is none without a lead that counts, or if an `earlier` confirmation has
    tested it. See `choose_best_on_average` for `expected`.
    """
    first = _find_first_rows(configs)
    if first is None or find_standing(configs, earlier):
        return None
    leader_id = first.leader.trial.config_id
    own = [x for x in earlier if x.leader.trial.config_id == leader_id]
    if not all(confirmation.is_superseded for confirmation in own):
        return None
    tested = {confirmation.baseline.trial.config_id for confirmation in own}
    forms = [
        config
        for config in sort_by_time(configs)
        if config.can_win
        and config.trial.is_all_reduce
        and config.trial.config_id not in tested
    ]
    if not forms:
        return None
    return Pair(first.leader, choose_best_on_average(forms, expected or {}))


def _find_first_rows(configs: Sequence[ConfigSummary]) -> Pair | None:
    """Return the fastest row and all-reduce on the shared seeds, if the lead counts."""
    ranking = sort_by_time([config for config in configs if config.can_win])
    baselines = [config for config in ranking if config.trial.is_all_reduce]
    if not baselines or not 0.0 < median_seconds(ranking[0]) < inf:
        return None
    leader, baseline = (
        select_seeds(config, config.compared.seeds)
        for config in (ranking[0], baselines[0])
    )
    speedup = paired_speedup(leader, baseline)
    if speedup < 1 + TOLERANCE or is_due_to_shared_cores(leader, baseline, speedup):
        return None
    return Pair(ranking[0], baselines[0])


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
        # Finished trials may be absent from an answer, as after another placement.
        if is_complete or not stored.finished.issuperset(record.trials):
            is_superseded = _has_faster_form(configs, baseline, record.forms)
            found.append(
                Confirmation(leader, baseline, record, is_complete, is_superseded)
            )
    return found


def _has_faster_form(
    configs: Sequence[ConfigSummary], baseline: ConfigSummary, known: Collection[str]
) -> bool:
    """Return whether an all-reduce that is new, or has many seeds, always beat it."""
    for config in configs:
        if config is baseline or not (config.can_win and config.trial.is_all_reduce):
            continue
        is_new = not any(run.trial.id in known for run in config.group.runs)
        has_evidence = is_new or len(config.group.runs) > NEW_SEEDS
        if has_evidence and _is_always_faster(config, baseline):
            return True
    return False


def _is_always_faster(first: ConfigSummary, other: ConfigSummary) -> bool:
    seeds = first.group.seeds & other.group.seeds
    return bool(seeds) and leads_every_repeat(select_seeds(first, seeds), other)


def find_standing(
    configs: Sequence[ConfigSummary], confirmations: Sequence[Confirmation]
) -> Confirmation | None:
    """Return the latest complete confirmation whose leader no row has overtaken.

    A row overtakes a lead that has held only clearly, or on every shared seed.
    """
    for confirmation in reversed(confirmations):
        leader = confirmation.leader
        is_ranked = leader.can_win and median_seconds(leader) < inf
        if confirmation.is_superseded or not (confirmation.is_complete and is_ranked):
            continue
        faster = [
            config
            for config in configs
            if config.can_win and median_seconds(config) < median_seconds(leader)
        ]
        if not any(_overtakes(config, confirmation) for config in faster):
            return confirmation
    return None


def _overtakes(config: ConfigSummary, confirmation: Confirmation) -> bool:
    leader = confirmation.leader
    # Simulated seeds have chosen the leader over a row that was faster in few runs.
    is_simulated = all(_has_seeds(row) for row in (config, leader))
    if confirmation.has_held and is_simulated and len(config.group.runs) < NEW_SEEDS:
        return False
    if not confirmation.has_held or _is_always_faster(config, leader):
        return True
    return find_closeness(config, measure_lead(config, leader, candidates=2)) is None


def _has_seeds(config: ConfigSummary) -> bool:
    return any(run.seed_record and run.seed_record.epochs for run in config.group.runs)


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
    if (pair := _find_first_rows(firsts)) is None:
        return None
    own_runs = {
        id(x): runs[id(config)] for x, config in zip(firsts, configs, strict=True)
    }
    leader, baseline = (own_runs[id(row)] for row in pair)
    if min(len(leader), len(baseline)) == count:
        return None
    return ConfirmationRecord(
        leader=(pair.leader.trial.id, *list(leader)[count:]),
        baseline=(pair.baseline.trial.id, *list(baseline)[count:]),
        runs=tuple(leader.values())[count:],
        forms=tuple(row.trial.id for row in firsts if row.trial.is_all_reduce),
    )

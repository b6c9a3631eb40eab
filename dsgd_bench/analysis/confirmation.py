"""The confirmations of releases 0.10.0 to 0.13.0, which their folders still report.

The first seeds chose a rival and a form of all-reduce, and only new seeds tested them.
The two-sided test sees none of the runs that chose the pair, so it is one comparison,
whatever the number of rows. The folder's `command_record` stores each confirmation.

A row that the choice has passed over counts again once it has at least seven runs, and
a row that was added later counts at once. The pair is displaced if such a row beats the
faster member clearly or on every shared seed, or beats the slower member of its own
side on every shared seed. The answer then still states the earlier result.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from math import inf
from typing import NamedTuple

from dsgd_bench.analysis.comparison import (
    ConfigSummary,
    select_seeds,
    share_seeds,
    split_by_condition,
)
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
    """The best rival and the best all-reduce; either may be ahead."""

    leader: ConfigSummary
    baseline: ConfigSummary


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
    is_superseded : bool
        Whether later runs have found a faster replacement for a row of the pair.
    """

    leader: ConfigSummary
    baseline: ConfigSummary
    stored: ConfirmationRecord
    is_complete: bool
    is_superseded: bool

    @cached_property
    def lead(self) -> Lead:
        """The lead over the baseline on the new seeds."""
        return self._measure_lead(self.leader, self.baseline)

    @cached_property
    def faster_lead(self) -> Lead:
        """The lead of the `faster` row over the other one on the new seeds."""
        if self.is_reversed:
            return self._measure_lead(self.baseline, self.leader)
        return self.lead

    def _measure_lead(self, config: ConfigSummary, other: ConfigSummary) -> Lead:
        own, others = (select_seeds(row, self.stored.seeds) for row in (config, other))
        return replace(measure_lead(own, others, candidates=2), over=other)

    @property
    def faster(self) -> ConfigSummary:
        """The row that was faster on the new seeds; of equal ones, the rival."""
        return self.baseline if self.is_reversed else self.leader

    @property
    def is_reversed(self) -> bool:
        """Whether all-reduce was the faster row on the new seeds."""
        return self.lead.ratio is not None and self.lead.ratio.value > 1.0

    @property
    def had_lead(self) -> bool:
        """Whether the rival was clearly ahead on the pair's other seeds."""
        seeds = self.leader.group.seeds & self.baseline.group.seeds
        if not (seeds := seeds - set(self.stored.seeds)):
            return False
        return _leads(
            select_seeds(self.leader, seeds), select_seeds(self.baseline, seeds)
        )

    @property
    def has_held(self) -> bool:
        """Whether the rival was the faster row on the new seeds."""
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


def has_untested_lead(
    configs: Sequence[ConfigSummary], earlier: Sequence[Confirmation]
) -> bool:
    """Return whether a side leads in a few runs, which ``--confirm`` could test."""
    first = _find_first_rows(configs)
    if first is None or find_standing(configs, earlier):
        return False
    if len(first.leader.compared.runs) > NEW_SEEDS:
        return False
    return _leads(first.leader, first.baseline) or _leads(first.baseline, first.leader)


def _split_sides(
    configs: Sequence[ConfigSummary],
) -> tuple[list[ConfigSummary], list[ConfigSummary]]:
    """Return the rivals and the forms of all-reduce that can win, fastest first."""
    ranking = sort_by_time([x for x in configs if x.can_win and x.has_result])
    rivals = [config for config in ranking if not config.trial.is_all_reduce]
    forms = [config for config in ranking if config.trial.is_all_reduce]
    return rivals, forms


def _find_first_rows(configs: Sequence[ConfigSummary]) -> Pair | None:
    """Return each side's fastest row, unless one meets the target at the start."""
    rivals, forms = _split_sides(configs)
    if not (rivals and forms):
        return None
    pair = Pair(rivals[0], forms[0])
    return pair if min(map(median_seconds, pair)) > 0.0 else None


def _leads(config: ConfigSummary, other: ConfigSummary) -> bool:
    """Return whether a row has a lead that counts, on the seeds that all rows share."""
    if not 0.0 < median_seconds(config) < median_seconds(other):
        return False
    config, other = (select_seeds(row, row.compared.seeds) for row in (config, other))
    speedup = paired_speedup(config, other)
    if speedup < 1 + TOLERANCE:
        return False
    return not is_due_to_shared_cores(config, other, speedup)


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
            confirmation = Confirmation(
                leader, baseline, record, is_complete, is_superseded=False
            )
            is_superseded = _is_superseded(configs, confirmation)
            found.append(replace(confirmation, is_superseded=is_superseded))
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
            if confirmation.is_complete and median_seconds(confirmation.faster) == inf:
                missed.add(confirmation.faster.trial.id)
    return [replace(x, shared=None) if x.trial.id in missed else x for x in configs]


def _is_superseded(
    configs: Sequence[ConfigSummary], confirmation: Confirmation
) -> bool:
    """Return whether the baseline, or a rival that lost, has a faster replacement."""
    replaceable = [confirmation.baseline]
    if confirmation.is_complete and confirmation.is_reversed:
        replaceable.append(confirmation.leader)
    for config in _list_challengers(configs, confirmation):
        for row in replaceable:
            is_same_side = config.trial.is_all_reduce == row.trial.is_all_reduce
            if is_same_side and _is_always_faster(config, row):
                return True
    return False


def _list_challengers(
    configs: Sequence[ConfigSummary], confirmation: Confirmation
) -> list[ConfigSummary]:
    """Return the rows outside the pair that are new, or have many runs."""
    challengers = []
    for config in configs:
        is_member = config is confirmation.leader or config is confirmation.baseline
        if is_member or not config.can_win:
            continue
        runs = config.group.runs
        is_new = not any(run.trial.id in confirmation.stored.forms for run in runs)
        if is_new or len(runs) > NEW_SEEDS:
            challengers.append(config)
    return challengers


def _is_always_faster(first: ConfigSummary, other: ConfigSummary) -> bool:
    seeds = first.group.seeds & other.group.seeds
    return bool(seeds) and leads_every_repeat(select_seeds(first, seeds), other)


def find_standing(
    configs: Sequence[ConfigSummary], confirmations: Sequence[Confirmation]
) -> Confirmation | None:
    """Return the latest complete confirmation whose faster row none has overtaken."""
    for confirmation in reversed(confirmations):
        if confirmation.is_superseded or not confirmation.is_complete:
            continue
        first = confirmation.faster
        if not (first.can_win and median_seconds(first) < inf):
            continue
        challengers = _list_challengers(configs, confirmation)
        if not any(_overtakes(config, first) for config in challengers):
            return confirmation
    return None


def _overtakes(config: ConfigSummary, first: ConfigSummary) -> bool:
    """Return whether a row beats a confirmed one clearly, or on every shared seed."""
    if median_seconds(config) >= median_seconds(first):
        return False
    # Simulated seeds have chosen the pair over a row that was faster in few runs.
    is_simulated = _has_seeds(config) and _has_seeds(first)
    if is_simulated and len(config.group.runs) < NEW_SEEDS:
        return False
    if _is_always_faster(config, first):
        return True
    return find_closeness(config, measure_lead(config, first, candidates=2)) is None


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
    if (pair := _find_first_rows(firsts)) is None or not _leads(*pair):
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

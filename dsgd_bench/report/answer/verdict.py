"""The verdict of each condition of a study: winner, margin, certainty and reason.

A condition is one case under one slowdown. The checks against the papers' expectations
are in `verdicts`.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from math import inf

from dsgd_bench.analysis.baseline_forms import list_missing_forms
from dsgd_bench.analysis.comparison import ConfigSummary, split_by_condition
from dsgd_bench.analysis.confirmation import (
    NEW_SEEDS,
    Confirmation,
    find_confirmations,
    find_standing,
)
from dsgd_bench.analysis.display_names import NO_SLOWDOWN
from dsgd_bench.analysis.leader import Lead, measure_lead, paired_speedup, split_speedup
from dsgd_bench.analysis.legacy_runs import has_legacy
from dsgd_bench.analysis.metrics.disturbance import DISTURBED
from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.analysis.ties import Closeness, Tie, find_closeness
from dsgd_bench.analysis.unlike_jobs import UNLIKE_JOBS, find_slower_jobs
from dsgd_bench.analysis.winners import median_of_pair, median_seconds
from dsgd_bench.report.answer.speedup_estimate import (
    SpeedupEstimate,
    WithheldEstimate,
    describe_estimate,
    estimate_speedup,
)
from dsgd_bench.report.answer.unresolved import UnresolvedRival, find_unresolved
from dsgd_bench.report.answer.verdict_reason import explain_difference
from dsgd_bench.report.conditions import describe_configs, name_condition
from dsgd_bench.report.export.fields import FigureOfMerit
from dsgd_bench.report.tables.numbers import TIMES, format_number, format_range
from dsgd_bench.report.tables.results import PAIRED_NOTE, pairing_matters
from dsgd_bench.report.warnings.disturbance import ranking_caveat
from dsgd_bench.report.warnings.jobs import describe_slower_hosts
from dsgd_bench.report.warnings.probes import ProbeFaults, may_have_faster_form
from dsgd_bench.report.warnings.short_runs import short_run_caveat
from dsgd_bench.trace.command_record import StoredConfirmations

NO_COMMUNICATION = "no-communication"
"""Kind of the warning that the control does about as well as the winner."""

MAX_CONTROL_RATIO = 1.5
"""Largest ratio of the control's time to the winner's that causes the warning."""

MAX_NAMES = 3
"""Number of names that a sentence lists before it counts the rest."""

TO_TARGET, PER_EPOCH = "time to target", "time per epoch"

NO_WINNER = ", so there is no winner"
DO_NOT_RELY = "Do not rely on this"
FAULTY_PROBES = "faulty probes chose the form of {}"
INITIAL_PHASE = "its warm-up or first period"


class Certainty(StrEnum):
    """Strength of the evidence that the winner is faster than all other algorithms."""

    SIGNIFICANT = "significant"
    INCONCLUSIVE = "inconclusive"
    SINGLE_RUN = "single run"
    TIE = "tie"
    UNOPPOSED = "unopposed"
    NO_WINNER = "no winner"


@dataclass(frozen=True)
class Verdict:
    """The result of one condition.

    Attributes
    ----------
    condition : str
        Label of the case and slowdown; empty if the study has only one condition and
        no slowdown.
    configs : tuple of ConfigSummary
        All configurations of the condition, the control included, best first.
    sentence : str
        The result in one sentence of plain text.
    winner : ConfigSummary or None
        The fastest configuration that `can_win`. None if there is no ranking:
        the target is missed or met at the start, all trials failed, or they ran on
        unlike hardware.
    certainty : Certainty
        Whether the lead over all other algorithms is statistically significant.
    tied : tuple of ConfigSummary
        The `rows` that are measured to be as fast as the winner; see `analysis.ties`.
    doubts : tuple of str
        Reasons not to rely on the result, worded alike for all conditions.
    tie : Tie or None
        For programs of 0.9.0; None unless a row is `tied`.
    close : tuple of ConfigSummary
        The other `rows` whose order with the winner is not decided.
    closeness : Closeness or None
        The reason for the first row that is `close`; all-reduce has priority.
    lead : Lead or None
        The margin that the answer states: over the best all-reduce if that lost, or
        else over a sole winner's runner-up. None if the true rival may lack a time.
    undecided : tuple of ConfigSummary
        The rows `behind` over which the lead is not significant.
    close_lead : Lead or None
        The lead over the best all-reduce, if that is `close`.
    has_confirmation : bool
        Whether the lead over all-reduce is that of new seeds.
    confirmations : tuple of Confirmation
        The condition's confirmations, complete or not, with the latest one last.
    estimate : SpeedupEstimate, WithheldEstimate or None
        The result of simulated seeds, if they are stored and the verdict
        `needs_estimate`. All other attributes are measured.
    """

    condition: str
    configs: tuple[ConfigSummary, ...]
    sentence: str
    winner: ConfigSummary | None = None
    certainty: Certainty = Certainty.NO_WINNER
    tied: tuple[ConfigSummary, ...] = ()
    doubts: tuple[str, ...] = ()
    tie: Tie | None = field(default=None, kw_only=True)
    close: tuple[ConfigSummary, ...] = field(default=(), kw_only=True)
    closeness: Closeness | None = field(default=None, kw_only=True)
    close_lead: Lead | None = field(default=None, kw_only=True)
    has_confirmation: bool = field(default=False, kw_only=True)
    confirmations: tuple[Confirmation, ...] = field(default=(), kw_only=True)
    estimate: SpeedupEstimate | WithheldEstimate | None = field(
        default=None, kw_only=True
    )
    lead: Lead | None = field(default=None, kw_only=True)
    undecided: tuple[ConfigSummary, ...] = field(default=(), kw_only=True)

    @property
    def rows(self) -> list[ConfigSummary]:
        """The best form of each algorithm, the control included, best first."""
        return _keep_best_forms(self.configs)

    @property
    def leaders(self) -> list[ConfigSummary]:
        """The winner and the rows that tie with it or are too close to decide."""
        return [self.winner, *self.tied, *self.close] if self.winner else []

    @property
    def has_best_all_reduce(self) -> bool:
        """Whether all-reduce ran in all forms that suit the condition."""
        return not list_missing_forms(self.configs)

    @property
    def needs_estimate(self) -> bool:
        """Whether the runs are sound, but too few to outrank simulated seeds."""
        if self.winner is None or self.doubts:
            return False
        is_confirmed = any(x.is_complete for x in self.confirmations)
        return not is_confirmed and len(self.winner.compared.rows) < NEW_SEEDS

    @property
    def unconfirmed(self) -> ConfigSummary | None:
        """The leader of the first seeds, if the new ones left it no clear lead."""
        for confirmation in reversed(self.confirmations if self.winner else ()):
            if not confirmation.is_complete:
                continue
            if confirmation.leader is self.winner:
                return None if self.beats_all_reduce else confirmation.leader
            return None if confirmation.has_held else confirmation.leader
        return None

    @property
    def interrupted(self) -> Confirmation | None:
        """A confirmation that lacks some of its trials."""
        return next((x for x in self.confirmations if not x.is_complete), None)

    @property
    def overtaken(self) -> Confirmation | None:
        """A significant confirmation whose pair later runs have displaced."""
        standing = find_standing(self.configs, self.confirmations)
        for confirmation in reversed(self.confirmations):
            is_significant = confirmation.is_complete and confirmation.lead.significant
            if is_significant and not (standing or self.doubts):
                return confirmation
        return None

    @property
    def factors(self) -> tuple[float, float] | None:
        """The winner's relative throughput and samples in `lead` or `close_lead`."""
        lead = self.lead or self.close_lead
        return split_speedup(self.winner, lead) if self.winner and lead else None

    @property
    def beats_all_reduce(self) -> bool:
        """Whether the `lead` is over the best all-reduce."""
        is_among_leaders = any(config.trial.is_all_reduce for config in self.leaders)
        return bool(
            self.lead and self.lead.over.trial.is_all_reduce and not is_among_leaders
        )

    @property
    def behind(self) -> list[ConfigSummary]:
        """The ranked configurations that the winner beat, best first."""
        ranked = _contenders(self.rows)[1:] if self.winner else []
        leaders = set(map(id, self.leaders))
        return [row for row in ranked if row.has_result and id(row) not in leaders]

    @property
    def runner_up_lost(self) -> bool:
        """Whether the winner has rivals, and none of them is among the `leaders`."""
        return bool(self.behind) and len(self.leaders) == 1

    @property
    def measure(self) -> str:
        """The ranked quantity: "time to target" or "time per epoch"."""
        return TO_TARGET if _has_target(self.configs[0]) else PER_EPOCH

    @property
    def seconds(self) -> float | None:
        """The winner's median `measure`."""
        return None if self.winner is None else median_seconds(self.winner)

    @property
    def tuned(self) -> bool:
        """Whether a search chose the settings of every ranked algorithm."""
        contenders = _contenders(self.configs) or self.configs
        return bool(contenders) and all(config.group.tuning for config in contenders)

    @property
    def text(self) -> str:
        """The sentence, preceded by its condition."""
        return f"{self.condition}: {self.sentence}" if self.condition else self.sentence

    @property
    def competitive_control(self) -> ConfigSummary | None:
        """The control, if its time to target is within `MAX_CONTROL_RATIO`."""
        controls = [config for config in self.configs if config.is_control]
        others = [config for config in self.configs if not config.is_control]
        if not controls or not any(config.has_result for config in others):
            return None
        if self.measure != TO_TARGET:
            return None
        time = median_seconds(controls[0])
        close = 0.0 < time < inf and time <= MAX_CONTROL_RATIO * median_seconds(
            others[0]
        )
        return controls[0] if close else None

    def record(self) -> dict[str, object]:
        """Return the verdict as JSON values."""
        first, lead = next(iter(self.configs), None), self.lead
        throughput, samples = self.factors or (None, None)
        return {
            "case": first.case if first else "",
            "slowdown": first.trial.slowdown if first else "",
            "measure": self.measure,
            "winner": self.winner.algorithm if self.winner else None,
            "seconds": self.seconds,
            "certainty": self.certainty.value,
            "tied": [config.algorithm for config in self.tied],
            "tuned": self.tuned,
            "control_is_competitive": self.competitive_control is not None,
            "sentence": self.sentence,
            "rival": lead.over.algorithm if lead else None,
            "speedup": lead.speedup if lead else None,
            "speedup_interval": lead.interval if lead else None,
            "speedup_is_significant": bool(lead and lead.significant),
            "doubts": list(self.doubts),
            "not_decided": [config.algorithm for config in self.close],
            "throughput_ratio": throughput,
            "sample_ratio": samples,
            "confirmations": [x.record() for x in self.confirmations],
            **describe_estimate(self.estimate),
        }

    def list_figures(self, prefix: str = "") -> list[FigureOfMerit]:  # noqa: ARG002 (for subclasses)
        """Return the verdict's FOM lines, if any; `prefix` begins their labels."""
        return []

    def __repr__(self) -> str:
        return f"<Verdict: {self.text}>"


def decide(
    configs: Sequence[ConfigSummary],
    invalid: Collection[str] = (),
    absent: Sequence[TrialInfo] = (),
    *,
    probe_faults: ProbeFaults | None = None,
    stored: StoredConfirmations | None = None,
    revised: Sequence[ConfigSummary] = (),
) -> list[Verdict]:
    """Return one verdict per condition of a study, in the order of its table.

    `invalid` has the ids of the trials that fail verification, and `absent` the
    requested trials without a result. `stored` has the folder's confirmations, and
    `revised` the results that other settings of their algorithm have replaced.
    """
    conditions = split_by_condition(configs)
    any_slowdown = any(slowdown != "none" for _, slowdown in conditions)
    verdicts = []
    for (case, slowdown), members in conditions.items():
        label = NO_SLOWDOWN if slowdown == "none" else slowdown
        condition = ", ".join(filter(None, (case, label if any_slowdown else "")))
        confirmations = find_confirmations(members, stored) if stored else []
        ranking, confirmed = _rank(members, find_standing(members, confirmations))
        unresolved = find_unresolved(ranking, absent, revised)
        doubts = _find_doubts(ranking, invalid, unresolved, probe_faults or {})
        verdict = _decide_condition(
            condition, ranking, unresolved, confirmed, is_doubted=bool(doubts)
        )
        caveats = [f"{DO_NOT_RELY}: {details}." for details in doubts.values()]
        verdict = replace(verdict, confirmations=tuple(confirmations))
        if cut := verdict.interrupted:
            caveats.append(describe_interruption([cut]))
        sentence = " ".join([verdict.sentence, *caveats])
        verdict = replace(verdict, sentence=sentence, doubts=tuple(doubts))
        if verdict.needs_estimate:
            verdict = replace(verdict, estimate=estimate_speedup(ranking))
        verdicts.append(verdict)
    return verdicts


def describe_interruption(confirmations: Sequence[Confirmation]) -> str:
    """Return the advice on confirmations that lack some of their trials."""
    names = _list_names([*dict.fromkeys(x.leader.name for x in confirmations)])
    return (
        f"The confirmation of {names} is incomplete. Unless its job is queued or"
        " running, run again with --confirm"
    )


def _rank(
    configs: Sequence[ConfigSummary], confirmation: Confirmation | None
) -> tuple[tuple[ConfigSummary, ...], Lead | None]:
    """Return a condition's rows, best first, and any lead that new seeds have tested.

    The seeds that all rows share give the order. A standing `confirmation` keeps its
    leader first, and its baseline ahead of the other forms of all-reduce.
    """
    ranking = sorted(configs, key=_rank_key)
    if confirmation:
        baseline = confirmation.baseline
        place = next(i for i, row in enumerate(ranking) if row.trial.is_all_reduce)
        if baseline.can_win and median_seconds(baseline) < inf:
            ranking[place:] = _put_first(baseline, ranking[place:])
        if confirmation.has_held:
            ranking = _put_first(confirmation.leader, ranking)
    if not (confirmation and confirmation.has_held):
        ranking = _apply_further_seeds(ranking)
    if confirmation is None or _contenders(ranking)[0] is not confirmation.leader:
        return tuple(ranking), None
    lead = confirmation.lead
    if confirmation.has_later_repeats:  # the test of all runs may then know more
        forms = len(_contenders(configs))
        of_all_runs = measure_lead(confirmation.leader, confirmation.baseline, forms)
        if of_all_runs.significant or not lead.significant:
            return tuple(ranking), None
    return tuple(ranking), lead


def _apply_further_seeds(ranking: list[ConfigSummary]) -> list[ConfigSummary]:
    """Let a row take the first place on seeds that only these two rows share.

    The runner-up must be faster on them, and any other row significantly so.
    """
    rows = _contenders(_keep_best_forms(ranking))
    for rival in rows[1:]:
        first = rows[0]
        has_further_seeds = first.shared and rival.shared
        if not (has_further_seeds and median_seconds(rival) < inf):
            continue
        seconds, rival_seconds = median_of_pair(first, rival)
        is_clear = rival is rows[1] or measure_lead(rival, first, len(rows)).significant
        if rival_seconds < seconds and is_clear:
            return _put_first(rival, ranking)
    return ranking


def _put_first(
    first: ConfigSummary, configs: Sequence[ConfigSummary]
) -> list[ConfigSummary]:
    return [first, *(config for config in configs if config is not first)]


def list_beaten_trials(verdicts: Sequence[Verdict]) -> set[str]:
    """Return the trial ids of the forms that are not the best of their row."""
    shown = {id(row) for verdict in verdicts for row in verdict.rows}
    beaten = [x for verdict in verdicts for x in verdict.configs if id(x) not in shown]
    return {run.trial.id for config in beaten for run in config.group.rows}


def control_warning(verdicts: Sequence[Verdict]) -> str:
    """Return a warning if the control is competitive at the largest size, or ``""``."""
    controlled = [v for v in verdicts if any(x.is_control for x in v.configs)]
    ranks = max((v.configs[0].trial.ranks for v in controlled), default=0)
    largest = [v for v in controlled if v.configs[0].trial.ranks == ranks]
    affected = [(v, config) for v in largest if (config := v.competitive_control)]
    if not affected or ranks == 1:  # one rank has nobody to communicate with
        return ""
    first, control = affected[0]
    places = [name_condition(config) for _, config in affected]
    where = f" ({_list_names(places, '; ')})" if len(affected) < len(verdicts) else ""
    example = f" ({places[0]})" if len(affected) > 1 else ""
    scope = "there " if len(affected) < len(largest) else ""
    others = "no other algorithm does"
    if first.winner:
        others = f"{first.winner.name} in {format_number(first.seconds)} s"
    return (
        f"This workload does not need communication{where}: workers that never"
        " communicate reach the target in"
        f" {format_number(median_seconds(control))} s, and {others}{example}."
        f" The ranking {scope}does not show which algorithm"
        " communicates best; set a tighter target or use a harder problem."
    )


def shared_caveats(verdicts: Sequence[Verdict]) -> str:
    """Return the caveats that apply to all rankings of a study, or ``""``."""
    decided = [v for v in verdicts if v.winner]
    all_runs = [
        run for v in decided for config in v.configs for run in config.group.rows
    ]
    parts = []
    if ranked := _list_races(verdicts):
        parts.append(_describe_tuning(ranked))
    if caveat := describe_short_runs(verdicts):
        parts.append(caveat)
    if any(pairing_matters(v.configs) for v in decided):
        parts.append(PAIRED_NOTE)
    if any(run.fabric == "virtual" for run in all_runs):
        parts.append("Times are simulated, not measured.")
    if any(run.target.rule == "free-average" for run in all_runs):
        parts.append("As in the papers, the times exclude forming the average model.")
    return " ".join(parts)


def describe_short_runs(verdicts: Sequence[Verdict]) -> str:
    """Return the caveat that the runs are too short for long training, or ``""``."""
    return short_run_caveat([_contenders(v.configs) for v in _list_races(verdicts)])


def _list_races(verdicts: Sequence[Verdict]) -> list[Verdict]:
    """Return the verdicts that rank several algorithms by their time to a target."""
    decided = [v for v in verdicts if v.winner and v.measure == TO_TARGET]
    return [v for v in decided if len(_contenders(v.configs)) > 1]


def _describe_tuning(verdicts: Sequence[Verdict]) -> str:
    """Return a sentence on whether the rankings are tuned, and with which effort."""
    searches = [c.group.tuning for v in verdicts for c in _contenders(v.configs)]
    trials = sorted({search.trials for search in searches if search})
    if not trials:
        shared = all(len(_learning_rates(v.configs)) == 1 for v in verdicts)
        tried = (
            "all algorithms share one learning rate"
            if shared
            else "only the study's learning rates were tried"
        )
        if all(c.has_pilot_rate for v in verdicts for c in _contenders(v.configs)):
            tried = "the learning rates come from a pilot"
        return f"The ranking is untuned: {tried} (see dsgd-bench tune)."
    if not all(searches):
        configs = [config for v in verdicts for config in _contenders(v.configs)]
        untuned = [config for config in configs if not config.group.tuning]
        return (
            "The ranking is only partly tuned (see dsgd-bench tune). Untuned, and"
            f" perhaps too slow: {describe_configs(untuned, configs)}."
        )
    failing = any(c.group.goodput_shares for v in verdicts for c in v.configs)
    absent = ["failures"] if failing else []
    if any(search and search.is_from_other_slowdown for search in searches):
        absent.append("slowdowns")
    conditions = f" and without {' or '.join(absent)}" if absent else ""
    if not trials[0]:  # the formula tries no settings
        added = ", or a search for an added algorithm" if trials[1:] else ""
        return f"The learning rates follow a formula that is fitted to searches{added}."
    count = f"{trials[0]} to {trials[-1]}" if len(trials) > 1 else trials[0]
    return (
        f"The ranking is tuned: each algorithm has the best of {count} settings, chosen"
        f" on separate seeds{conditions}."
    )


def _decide_condition(
    condition: str,
    configs: tuple[ConfigSummary, ...],
    unresolved: Sequence[UnresolvedRival],
    confirmed: Lead | None,
    *,
    is_doubted: bool,
) -> Verdict:
    """Return the verdict of one condition, given its sorted configurations."""
    forms = [config for config in _contenders(configs) if config.has_result]
    if no_winner := no_winner_reason(configs):
        return Verdict(condition, configs, no_winner)
    winner, *rivals = _keep_best_forms(forms)
    if not rivals:
        predicate = "reaches the target in" if _has_target(winner) else "takes"
        unit = "" if _has_target(winner) else " per epoch"
        sentence = (
            f"{winner.algorithm} {predicate} {_describe_time(winner)}{unit}, with no"
            f" other algorithm to compare{_describe_unexercised(configs)}."
        )
        return Verdict(condition, configs, sentence, winner, Certainty.UNOPPOSED)

    tied: list[ConfigSummary] = []
    close: list[tuple[Lead, Closeness]] = []
    leads: list[Lead] = []
    for rival in rivals:
        lead = _test_row(winner, rival, forms, confirmed)
        closeness = find_closeness(winner, lead)
        if confirmed and rival.trial.is_all_reduce and rival is not confirmed.over:
            closeness = None  # the baseline, which is better on average, stands for it
        if closeness is Closeness.EQUAL:
            tied.append(rival)
        elif closeness:
            close.append((lead, closeness))
        else:
            leads.append(replace(lead, significant=lead.significant and not is_doubted))
    undecided = tuple(lead.over for lead in leads if not lead.significant)

    certainty = Certainty.INCONCLUSIVE if undecided or close else Certainty.SIGNIFICANT
    if tied:
        certainty = Certainty.TIE
    elif all(len(config.group.rows) == 1 for config in forms):
        certainty = Certainty.SINGLE_RUN
    verdict = Verdict(
        condition,
        configs,
        "",
        winner,
        certainty,
        tuple(tied),
        tie=Tie.SEARCH if tied else None,
        close=tuple(lead.over for lead, _ in close),
        undecided=undecided,
        has_confirmation=confirmed is not None,
    )
    if close:
        lead, closeness = max(close, key=lambda item: item[0].over.trial.is_all_reduce)
        baselines = [row for row in verdict.leaders if row.trial.is_all_reduce]
        close_lead = lead if baselines and baselines[0] is lead.over else None
        verdict = replace(verdict, closeness=closeness, close_lead=close_lead)
    verdict = replace(verdict, lead=_choose_lead(verdict.leaders, leads, unresolved))
    return replace(verdict, sentence=_write_sentence(winner, verdict))


def _test_row(
    winner: ConfigSummary,
    rival: ConfigSummary,
    forms: Sequence[ConfigSummary],
    confirmed: Lead | None,
) -> Lead:
    """Return the lead over a row, which is significant only if it is over all forms."""
    if confirmed and confirmed.over is rival:
        return confirmed
    namesakes = [form for form in forms if form.name == rival.name]
    leads = [measure_lead(winner, form, len(forms)) for form in namesakes]
    return replace(leads[0], significant=all(lead.significant for lead in leads))


def _choose_lead(
    leaders: Sequence[ConfigSummary],
    leads: Sequence[Lead],
    unresolved: Sequence[UnresolvedRival],
) -> Lead | None:
    """Return the `Verdict.lead` among the leads over the rows behind."""
    over_all_reduce = [lead for lead in leads if lead.over.trial.is_all_reduce]
    if over_all_reduce and not any(config.trial.is_all_reduce for config in leaders):
        is_known = not any(rival.is_all_reduce for rival in unresolved)
        return over_all_reduce[0] if is_known else None
    return leads[0] if len(leaders) == 1 and not unresolved else None


def _write_sentence(winner: ConfigSummary, verdict: Verdict) -> str:
    """Return a verdict with rivals in words, with the labels that programs see."""
    sentence, reason = _describe_lead(winner, verdict.tied), ""
    if verdict.lead:
        rival, runner_up = verdict.lead.over, verdict.behind[0]
        is_sole_margin = len(verdict.leaders) > 1 or rival is runner_up
        shown = [rival] if is_sole_margin else [runner_up, rival]
        sentence += f", {_describe_margins(winner, shown, verdict.lead)}"
        reason = explain_difference(winner, rival)
    sentence += f" ({_describe_evidence(verdict)}){f'; {reason}' if reason else ''}"
    if verdict.closeness:
        names = _list_names([config.algorithm for config in verdict.close])
        sentence += f"; not decided against {names}, {verdict.closeness.value}"
    return f"{sentence}{_describe_unexercised(verdict.configs)}."


def _describe_unexercised(configs: Sequence[ConfigSummary]) -> str:
    """Return a clause that names the algorithms whose mechanism never acted."""
    phases = [(c.algorithm, phase) for c in configs if (phase := c.unfinished_phase)]
    if len(phases) > 1:
        names = _list_names([name for name, _ in phases])
        return f"; {names} are not ranked, because each was still in {INITIAL_PHASE}"
    return "".join(
        f"; {name} is not ranked, because it was still in {phase.name}"
        for name, phase in phases
    )


def no_winner_reason(
    configs: Sequence[ConfigSummary], *, for_readers: bool = False
) -> str:
    """Return the reason why a condition has no winner, or ``""`` if it has one."""
    contenders = _contenders(configs)
    unstable = [
        config for config in configs if config.is_unstable and not config.is_control
    ]
    if unstable and all(median_seconds(config) == inf for config in contenders):
        return f"Every algorithm that reaches the target also diverges{NO_WINNER}."
    if not contenders:
        has_only_control = all(config.is_control for config in configs)
        reason = f"Every algorithm was still in {INITIAL_PHASE}"
        return f"{'Only the control ran' if has_only_control else reason}{NO_WINNER}."
    if not any(config.has_result for config in contenders):
        statuses = {run.status for config in contenders for run in config.group.rows}
        kind = "failed" if "crashed" in statuses else "unreadable"
        return f"Every algorithm has {kind} trials{NO_WINNER}."
    runs = [run for config in contenders for run in config.group.rows]
    if len(contenders) > 1 and (slower := find_slower_jobs(runs)):
        return (
            f"{UNLIKE_JOBS.capitalize()}{NO_WINNER}: {describe_slower_hosts(slower)}."
        )
    best = contenders[0]
    if median_seconds(best) == 0.0 and _has_target(best):
        return (
            f"The initial model already meets the target{NO_WINNER}; set a tighter"
            " target."
        )
    name = best.name if for_readers else best.algorithm
    return _describe_miss(configs, name) if median_seconds(best) == inf else ""


def _describe_miss(configs: Sequence[ConfigSummary], best_name: str) -> str:
    """Return the sentence for a condition in which no contender has a finite median."""
    contenders = _contenders(configs)
    best = contenders[0]
    if not _has_target(best):
        return f"Every algorithm has failed or diverged runs{NO_WINNER}."
    subject = "No algorithm"
    if any(config.unfinished_phase and config.group.reached for config in configs):
        subject = f"No algorithm past {INITIAL_PHASE}"
    if not all(config.has_result for config in contenders):
        subject += " without failed trials"
    if any(config.is_control and config.group.reached for config in configs):
        subject = f"Apart from the control, {subject.lower()}"
    if len(configs) == 1 and not best.group.reached:
        return f"Only {best_name} ran, and it misses the target{NO_WINNER}."
    if reached := best.group.reached:
        return (
            f"{subject} reaches the target in most runs{NO_WINNER};"
            f" {best_name} does in {reached} of {len(best.group.rows)}."
        )
    loss = _final_loss(best)
    closest = f"; {best_name} ends with the lowest loss, {format_number(loss)}"
    return (
        f"{subject} reaches the target{NO_WINNER}"
        f"{closest if loss < inf and len(contenders) > 1 else ''}."
    )


def _describe_lead(winner: ConfigSummary, tied: Sequence[ConfigSummary]) -> str:
    """Return the main clause: the winner, or the tied leaders, and the time."""
    names = _list_names([config.algorithm for config in (winner, *tied)])
    if _has_target(winner):
        verb = (
            "tie as the fastest to the target" if tied else "reaches the target first"
        )
        return f"{names} {verb}, in {_describe_time(winner)}"
    verb = "tie as the fastest" if tied else "is fastest"
    return f"{names} {verb} per epoch, at {_describe_time(winner)}"


def _describe_time(config: ConfigSummary) -> str:
    """Return a median time with its unit, and the number of runs that missed."""
    runs = len(config.compared.rows)
    missed = runs - config.compared.reached if _has_target(config) else 0
    suffix = f" ({missed} of its {runs} runs missed)" if missed else ""
    return f"{format_number(median_seconds(config))} s{suffix}"


def _describe_margins(
    winner: ConfigSummary, others: Sequence[ConfigSummary], lead: Lead
) -> str:
    """Return the winner's speedup over each of `others`, or their misses."""
    speedups = [
        f"{_describe_speedup(winner, config, lead)} than {config.algorithm}"
        for config in others
        if median_seconds(config) < inf
    ]
    misses = [
        f"{config.algorithm} {_describe_failure(config)}"
        for config in others
        if median_seconds(config) == inf
    ]
    clauses = [" and ".join(speedups), f"while {' and '.join(misses)}" * bool(misses)]
    return ", ".join(filter(None, clauses))


def _describe_speedup(winner: ConfigSummary, other: ConfigSummary, lead: Lead) -> str:
    """Return "1.50 x faster"."""
    stated = lead.speedup if other is lead.over else None
    ratio = stated or paired_speedup(winner, other)
    if format_number(ratio) == "1.00":
        return "under 1 % faster"
    return f"{format_number(ratio)} {TIMES} faster"


def _describe_failure(config: ConfigSummary) -> str:
    """Return a verb phrase explaining why a configuration has no finite time."""
    group, runs = config.compared, len(config.compared.rows)
    if group.statuses["diverged"] == runs:
        return "diverges"
    if not _has_target(config):
        return "has failed runs"
    count = f" in {runs - group.reached} of {runs} runs" if group.reached else ""
    return f"misses it{count or ' within the budget'}"


def _describe_evidence(verdict: Verdict) -> str:
    """Return the number of runs, and which leads are significant."""
    ranked = [*verdict.leaders, *verdict.behind]
    runs = format_range([str(len(config.group.rows)) for config in ranked])
    if runs == "1":
        return "one run each, so significance is untested"
    if not verdict.behind:
        return f"{runs} runs each"
    if not verdict.undecided:
        return f"statistically significant, {runs} runs each"
    if len(verdict.undecided) == len(verdict.behind):
        return f"inconclusive with {runs} runs each"
    names = _list_names([config.algorithm for config in verdict.undecided])
    return (
        f"inconclusive against {names}, otherwise statistically significant,"
        f" {runs} runs each"
    )


def _find_doubts(
    configs: Sequence[ConfigSummary],
    invalid: Collection[str],
    unresolved: Sequence[UnresolvedRival],
    probe_faults: ProbeFaults,
) -> dict[str, str]:
    """Return the `Verdict.doubts` of a condition, each with its details."""
    doubts, no_winner = {}, no_winner_reason(configs)
    ranked = [config for config in _contenders(configs) if config.has_result]
    if ranked and not no_winner.startswith(UNLIKE_JOBS.capitalize()):
        rivals = (
            ranked if no_winner else [x for x in ranked if x.name != ranked[0].name]
        )
        if details := ranking_caveat(rivals, median_seconds(ranked[0])):
            doubts[DISTURBED] = details

    names: dict[str, list[str]] = {}
    for config in configs:
        if any(run.trial.id in invalid for run in config.group.rows):
            names.setdefault("runs of {} fail verification", []).append(config.name)
    for config in () if no_winner else ranked[1:]:
        is_rival = config.name != ranked[0].name
        if is_rival and may_have_faster_form(
            config, probe_faults, median_seconds(ranked[0])
        ):
            names.setdefault(FAULTY_PROBES, []).append(config.name)
    for rival in () if no_winner else unresolved:
        names.setdefault(rival.reason, []).append(rival.name)
    reasons = [
        reason.format(_list_names([*dict.fromkeys(listed)]))
        for reason, listed in names.items()
    ]
    if not no_winner and has_legacy([run for x in configs for run in x.group.rows]):
        reasons.append("the times use the legacy definition, which is biased")
    return doubts | {reason: reason for reason in reasons}


def _keep_best_forms(configs: Sequence[ConfigSummary]) -> list[ConfigSummary]:
    """Return the first configuration of each name, preferring those that can win."""
    best: dict[str, ConfigSummary] = {}
    for config in (*_contenders(configs), *configs):
        best.setdefault(config.name, config)
    return [config for config in configs if best[config.name] is config]


def _rank_key(config: ConfigSummary) -> tuple[float, bool, float, float]:
    """Sort by time; without one, by the share of runs at the target, then by loss."""
    time = median_seconds(config)
    if time < inf:
        return time, config.is_control, 0.0, 0.0
    share = config.compared.reached / len(config.compared.rows)
    return inf, not config.has_result, -share, _final_loss(config)


def _final_loss(config: ConfigSummary) -> float:
    loss = config.compared.median(lambda run: run.quality.loss)
    return loss if loss is not None and loss < inf else inf


def _contenders(configs: Sequence[ConfigSummary]) -> list[ConfigSummary]:
    return [config for config in configs if config.can_win]


def _has_target(config: ConfigSummary) -> bool:
    return bool(config.trial.target)


def _learning_rates(configs: Sequence[ConfigSummary]) -> set[object]:
    return {config.trial.factors.get("optimizer.lr") for config in _contenders(configs)}


def _list_names(names: Sequence[str], separator: str = ", ") -> str:
    """Return "a, b and c", or "a, b and 5 more"; names with commas are quoted."""
    if separator == ", " and len(names) > 1:
        names = [f'"{name}"' if "," in name else name for name in names]
    if len(names) > MAX_NAMES:
        names = [*names[: MAX_NAMES - 1], f"{len(names) - MAX_NAMES + 1} more"]
    return " and ".join(filter(None, (separator.join(names[:-1]), names[-1])))

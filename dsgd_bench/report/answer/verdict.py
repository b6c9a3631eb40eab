"""The verdict of each condition of a study: winner, margin, certainty and reason.

A condition is one case under one slowdown. The checks against the papers' expectations
are in `verdicts`.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from math import inf, isclose

from dsgd_bench.analysis.comparison import ConfigSummary, split_by_condition
from dsgd_bench.analysis.leader import find_leader
from dsgd_bench.analysis.legacy_runs import has_legacy
from dsgd_bench.analysis.metrics.disturbance import DISTURBED
from dsgd_bench.analysis.unlike_jobs import UNLIKE_JOBS, find_slower_jobs
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.report.answer.verdict_reason import explain_difference
from dsgd_bench.report.conditions import describe_configs
from dsgd_bench.report.export.fields import FigureOfMerit
from dsgd_bench.report.tables.numbers import TIMES, format_number
from dsgd_bench.report.tables.results import PAIRED_NOTE, pairing_matters
from dsgd_bench.report.warnings.disturbance import ranking_caveat
from dsgd_bench.report.warnings.jobs import describe_slower_hosts
from dsgd_bench.report.warnings.short_runs import short_run_caveat
from dsgd_bench.spec.tuning import TOLERANCE

NO_COMMUNICATION = "no-communication"
"""Kind of the warning that the control does about as well as the winner."""

MAX_CONTROL_RATIO = 1.5
"""Largest ratio of the control's time to the winner's that causes the warning."""

MAX_NAMES = 3
"""Number of names that a sentence lists before it counts the rest."""

TO_TARGET, PER_EPOCH = "time to target", "time per epoch"

NO_WINNER = ", so there is no winner"
DO_NOT_RELY = "Do not rely on this"
INITIAL_PHASE = "its warm-up or first period"

SEARCH_PRECISION = f"within the {100 * TOLERANCE:g} % precision of the search"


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
        Configurations that differ from the winner by less than the resolution or, if
        both are tuned, by less than the precision of the search.
    doubts : tuple of str
        Reasons not to rely on the result, worded alike for all conditions.
    """

    condition: str
    configs: tuple[ConfigSummary, ...]
    sentence: str
    winner: ConfigSummary | None = None
    certainty: Certainty = Certainty.NO_WINNER
    tied: tuple[ConfigSummary, ...] = ()
    doubts: tuple[str, ...] = ()

    @property
    def behind(self) -> list[ConfigSummary]:
        """The ranked configurations that the winner beat, best first."""
        ranked = _contenders(self.configs)[1:] if self.winner else []
        tied = set(map(id, self.tied))
        return [each for each in ranked if _has_result(each) and id(each) not in tied]

    @property
    def runner_up_lost(self) -> bool:
        """Whether the winner has rivals, and none of them ties with it."""
        return bool(self.behind) and not self.tied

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
        if not controls or not any(map(_has_result, others)):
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
        first = next(iter(self.configs), None)
        return {
            "case": first.case if first else "",
            "slowdown": first.group.first.trial.slowdown if first else "",
            "measure": self.measure,
            "winner": self.winner.algorithm if self.winner else None,
            "seconds": self.seconds,
            "certainty": self.certainty.value,
            "tied": [config.algorithm for config in self.tied],
            "tuned": self.tuned,
            "control_is_competitive": self.competitive_control is not None,
            "sentence": self.sentence,
        }

    def list_figures(self, prefix: str = "") -> list[FigureOfMerit]:  # noqa: ARG002 (for subclasses)
        """Return the verdict's FOM lines, if any; `prefix` begins their labels."""
        return []

    def __repr__(self) -> str:
        return f"<Verdict: {self.text}>"


def decide(
    configs: Sequence[ConfigSummary], invalid: Collection[str] = ()
) -> list[Verdict]:
    """Return one verdict per condition of a study, in the order of its table."""
    conditions = split_by_condition(configs)
    any_slowdown = any(slowdown != "none" for _, slowdown in conditions)
    verdicts = []
    for (case, slowdown), members in conditions.items():
        label = "no slowdown" if slowdown == "none" else slowdown
        condition = ", ".join(filter(None, (case, label if any_slowdown else "")))
        ranking = tuple(sorted(members, key=_rank_key))
        verdict = _flag_disturbed(_decide_condition(condition, ranking))
        verdicts.append(_flag_invalid(_flag_legacy(verdict), invalid))
    return verdicts


def control_warning(verdicts: Sequence[Verdict]) -> str:
    """Return the warning that the workload needs no communication, or ``""``."""
    affected = [(v, config) for v in verdicts if (config := v.competitive_control)]
    if not affected:
        return ""
    first, control = affected[0]
    where = example = ""
    if len(affected) < len(verdicts):
        where = f" ({_list_names([v.condition for v, _ in affected], '; ')})"
    if len(affected) > 1:
        example = f" ({first.condition})"
    others = "no other algorithm does"
    if first.winner:
        others = f"{first.winner.algorithm} in {format_number(first.seconds)} s"
    return (
        f"This workload does not need communication{where}: workers that never"
        " communicate reach the target in"
        f" {format_number(median_seconds(control))} s, and {others}{example}."
        f" The ranking {'there ' if where else ''}does not show which algorithm"
        " communicates best; set a tighter target or use a harder problem."
    )


def shared_caveats(verdicts: Sequence[Verdict]) -> str:
    """Return the caveats that apply to all rankings of a study, or ``""``."""
    decided = [v for v in verdicts if v.winner]
    all_runs = [
        run for v in decided for config in v.configs for run in config.group.rows
    ]
    parts = []
    ranked = [
        v for v in decided if v.measure == TO_TARGET and len(_contenders(v.configs)) > 1
    ]
    if ranked:
        parts.append(_describe_tuning(ranked))
    if caveat := short_run_caveat([_contenders(v.configs) for v in ranked]):
        parts.append(caveat)
    if any(pairing_matters(v.configs) for v in decided):
        parts.append(PAIRED_NOTE)
    if any(run.fabric == "virtual" for run in all_runs):
        parts.append("Times are simulated, not measured.")
    if any(run.target.rule == "free-average" for run in all_runs):
        parts.append("As in the papers, the times exclude forming the average model.")
    return " ".join(parts)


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
    count = f"{trials[0]} to {trials[-1]}" if len(trials) > 1 else trials[0]
    return (
        f"The ranking is tuned: each algorithm has the best of {count} settings, chosen"
        f" on separate seeds{conditions}."
    )


def _decide_condition(condition: str, configs: tuple[ConfigSummary, ...]) -> Verdict:
    """Return the verdict of one condition, given its sorted configurations."""
    if no_winner := no_winner_reason(configs):
        return Verdict(condition, configs, no_winner)
    winner, *others = _contenders(configs)
    rivals = [config for config in others if _has_result(config)]
    failed = [config.algorithm for config in others if not _has_result(config)]
    missing = (
        f"; not ranked because of failed trials: {_list_names(failed)}"
        if failed
        else ""
    ) + _describe_unexercised(configs)
    if not rivals:
        predicate = "reaches the target in" if _has_target(winner) else "takes"
        unit = "" if _has_target(winner) else " per epoch"
        sentence = (
            f"{winner.algorithm} {predicate} {_describe_time(winner)}{unit}, with no"
            f" other algorithm to compare{missing}."
        )
        return Verdict(condition, configs, sentence, winner, Certainty.UNOPPOSED)
    tied = tuple(config for config in rivals if _is_tied(winner, config))
    behind = [config for config in rivals if not _is_tied(winner, config)]
    certainty, evidence = _assess_certainty(winner, rivals, tied)
    if failed and certainty is Certainty.SIGNIFICANT:
        certainty = Certainty.INCONCLUSIVE
    sentence = _describe_lead(winner, tied)
    if any(_is_within_search_precision(winner, config) for config in tied):
        sentence += f", {SEARCH_PRECISION}"
    reason = ""
    if behind:
        baseline = next((config for config in behind if config.is_reference), behind[0])
        shown = [baseline] if tied or baseline is behind[0] else [behind[0], baseline]
        sentence += f", {_describe_margins(winner, shown)}"
        reason = explain_difference(winner, baseline)
    sentence += f" ({evidence}){f'; {reason}' if reason else ''}{missing}."
    return Verdict(condition, configs, sentence, winner, certainty, tied)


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


def no_winner_reason(configs: Sequence[ConfigSummary]) -> str:
    """Return the reason why a condition has no winner, or ``""`` if it has one."""
    contenders = _contenders(configs)
    if not contenders and not all(config.is_control for config in configs):
        return f"Every algorithm was still in {INITIAL_PHASE}{NO_WINNER}."
    if not contenders:
        return f"Only the control ran{NO_WINNER}."
    if not any(map(_has_result, contenders)):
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
    return _describe_miss(configs) if median_seconds(best) == inf else ""


def _describe_miss(configs: Sequence[ConfigSummary]) -> str:
    """Return the sentence for a condition in which no contender has a finite median."""
    contenders = _contenders(configs)
    best = contenders[0]
    if not _has_target(best):
        return f"Every algorithm has failed or diverged runs{NO_WINNER}."
    subject = "No algorithm"
    if any(config.unfinished_phase and config.group.reached for config in configs):
        subject = f"No algorithm past {INITIAL_PHASE}"
    if not all(map(_has_result, contenders)):
        subject += " without failed trials"
    if any(config.is_control and config.group.reached for config in configs):
        subject = f"Apart from the control, {subject.lower()}"
    if reached := best.group.reached:
        return (
            f"{subject} reaches the target in most runs{NO_WINNER};"
            f" {best.algorithm} does in {reached} of {len(best.group.rows)}."
        )
    loss = _final_loss(best)
    closest = f"; {best.algorithm} ends with the lowest loss, {format_number(loss)}"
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
    runs = len(config.group.rows)
    missed = runs - config.group.reached if _has_target(config) else 0
    suffix = f" ({missed} of its {runs} runs missed)" if missed else ""
    return f"{format_number(median_seconds(config))} s{suffix}"


def _describe_margins(winner: ConfigSummary, others: Sequence[ConfigSummary]) -> str:
    """Return the winner's speedup over each of `others`, or their misses."""
    speedups = [
        f"{_describe_speedup(winner, config)} than {config.algorithm}"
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


def paired_speedup(winner: ConfigSummary, other: ConfigSummary) -> float:
    """Return the winner's speedup, by the paired estimate of the table, if any."""
    ratio = median_seconds(other) / median_seconds(winner)
    for config, reference, power in ((winner, other, -1), (other, winner, 1)):
        paired = config.relative_to_reference
        if paired and config.reference is reference.group and 0.0 < paired.value < inf:
            ratio = paired.value**power
    return ratio


def _describe_speedup(winner: ConfigSummary, other: ConfigSummary) -> str:
    """Return "1.50 x faster"."""
    ratio = paired_speedup(winner, other)
    if ratio <= 1.0:  # the lower median need not be the faster one seed by seed
        return "no faster in paired runs"
    if format_number(ratio) == "1.00":
        return "under 1 % faster"
    return f"{format_number(ratio)} {TIMES} faster"


def _describe_failure(config: ConfigSummary) -> str:
    """Return a verb phrase explaining why a configuration has no finite time."""
    group, runs = config.group, len(config.group.rows)
    if group.statuses["diverged"] == runs:
        return "diverges"
    if not _has_target(config):
        return "has failed runs"
    count = f" in {runs - group.reached} of {runs} runs" if group.reached else ""
    return f"misses it{count or ' within the budget'}"


def _assess_certainty(
    winner: ConfigSummary,
    rivals: Sequence[ConfigSummary],
    tied: Sequence[ConfigSummary],
) -> tuple[Certainty, str]:
    """Return the certainty of the winner's lead, and a phrase describing it."""
    counts = sorted({len(config.group.rows) for config in (winner, *rivals)})
    if counts == [1]:
        certainty = Certainty.TIE if tied else Certainty.SINGLE_RUN
        return certainty, "one run each, so significance is untested"
    runs = f"{counts[0]} runs each"
    if len(counts) > 1:
        runs = f"{counts[0]} to {counts[-1]} runs each"
    if len(tied) == len(rivals):
        return Certainty.TIE, runs
    leader = find_leader([winner, *rivals])
    inconclusive = [
        config.algorithm
        for config in (leader.tied if leader else rivals)
        if config not in tied
    ]
    if not inconclusive:
        certainty = Certainty.TIE if tied else Certainty.SIGNIFICANT
        return certainty, f"statistically significant, {runs}"
    certainty = Certainty.TIE if tied else Certainty.INCONCLUSIVE
    if len(inconclusive) == len(rivals) - len(tied):
        return certainty, f"inconclusive with {runs}"
    return certainty, (
        f"inconclusive against {_list_names(inconclusive)}, otherwise statistically"
        f" significant, {runs}"
    )


def _is_within_search_precision(winner: ConfigSummary, other: ConfigSummary) -> bool:
    """Return whether another search could reverse the order of two tuned algorithms."""
    both_tuned = winner.group.tuning is not None and other.group.tuning is not None
    if not both_tuned or median_seconds(other) == inf:
        return False
    of_medians = median_seconds(other) / median_seconds(winner)
    return min(of_medians, paired_speedup(winner, other)) < 1 + TOLERANCE


def _is_tied(winner: ConfigSummary, other: ConfigSummary) -> bool:
    """Return whether two times differ by less than their resolution or precision."""
    if _is_within_search_precision(winner, other):
        return True
    leader = find_leader([winner, other])
    lead = leader.runner_up if leader else None
    if lead and lead.significant:
        return False
    equal = isclose(
        median_seconds(winner), median_seconds(other)
    )  # simulated times can be equal
    return equal or bool(lead and lead.below_resolution and median_seconds(other) < inf)


def _flag_disturbed(verdict: Verdict) -> Verdict:
    """Return the verdict with a caveat if a quiet machine could give another one."""
    if verdict.sentence.startswith(UNLIKE_JOBS.capitalize()):
        return verdict
    ranked = list(filter(_has_result, _contenders(verdict.configs)))
    rivals = [config for config in ranked if config is not verdict.winner]
    reason = ranking_caveat(rivals, min(map(median_seconds, ranked), default=0.0))
    return _add_caveat(verdict, DISTURBED, reason) if reason else verdict


def _flag_legacy(verdict: Verdict) -> Verdict:
    """Return the verdict with a caveat if it rests on the legacy time to target."""
    all_runs = [run for config in verdict.configs for run in config.group.rows]
    if verdict.winner is None or not has_legacy(all_runs):
        return verdict
    return _add_caveat(verdict, "the times use the legacy definition, which is biased")


def _flag_invalid(verdict: Verdict, invalid: Collection[str]) -> Verdict:
    """Return the verdict with a caveat if any of its runs fails verification."""
    names = [
        config.algorithm
        for config in verdict.configs
        if any(run.trial.id in invalid for run in config.group.rows)
    ]
    if not names:
        return verdict
    return _add_caveat(verdict, f"runs of {_list_names(names)} fail verification")


def _add_caveat(verdict: Verdict, doubt: str, details: str = "") -> Verdict:
    """Return the verdict with a reason to doubt it; it is then never significant."""
    sentence = f"{verdict.sentence} {DO_NOT_RELY}: {details or doubt}."
    certainty = verdict.certainty
    if certainty is Certainty.SIGNIFICANT:
        certainty = Certainty.INCONCLUSIVE
    doubts = (*verdict.doubts, doubt)
    return replace(verdict, sentence=sentence, certainty=certainty, doubts=doubts)


def _rank_key(config: ConfigSummary) -> tuple[float, bool, float, float]:
    """Sort by time; without one, by the share of runs at the target, then by loss."""
    time = median_seconds(config)
    if time < inf:
        return time, config.is_control, 0.0, 0.0
    share = config.group.reached / len(config.group.rows)
    return inf, not _has_result(config), -share, _final_loss(config)


def _final_loss(config: ConfigSummary) -> float:
    loss = config.group.median(lambda run: run.quality.loss)
    return loss if loss is not None and loss < inf else inf


def _contenders(configs: Sequence[ConfigSummary]) -> list[ConfigSummary]:
    return [config for config in configs if config.can_win]


def _has_target(config: ConfigSummary) -> bool:
    return bool(config.group.first.trial.target)


def _has_result(config: ConfigSummary) -> bool:
    """Return False if any run crashed or is unreadable, so that its time is unknown."""
    return not any(run.status in ("crashed", "unreadable") for run in config.group.rows)


def _learning_rates(configs: Sequence[ConfigSummary]) -> set[object]:
    return {
        config.group.first.trial.factors.get("optimizer.lr")
        for config in _contenders(configs)
    }


def _list_names(names: Sequence[str], separator: str = ", ") -> str:
    """Return "a, b and c", or "a, b and 5 more"; names with commas are quoted."""
    if separator == ", " and len(names) > 1:
        names = [f'"{name}"' if "," in name else name for name in names]
    if len(names) > MAX_NAMES:
        names = [*names[: MAX_NAMES - 1], f"{len(names) - MAX_NAMES + 1} more"]
    return " and ".join(filter(None, (separator.join(names[:-1]), names[-1])))

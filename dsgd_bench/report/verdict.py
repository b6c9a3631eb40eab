"""The verdict of each condition of a study: winner, margin, certainty and reason.

A condition is one case under one slowdown. The checks against the papers' expectations
are in `verdicts`.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from math import inf, isclose

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.leader import find_leader
from dsgd_bench.analysis.legacy_runs import has_legacy
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.report.tables.numbers import TIMES, number
from dsgd_bench.report.verdict_reason import explain

NO_COMMUNICATION = "no-communication"
"""Kind of the warning that the control does about as well as the winner."""

CONTROL_FACTOR = 1.5
"""Largest ratio of the control's time to the winner's that causes the warning."""

MAX_NAMES = 3
"""Number of names that a sentence lists before it counts the rest."""

TO_TARGET, PER_EPOCH = "time to target", "time per epoch"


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
    lines : tuple of ConfigSummary
        All configurations of the condition, the control included, best first.
    sentence : str
        The result in one sentence of plain text.
    winner : ConfigSummary or None
        The fastest configuration that is not a control. None if there is no ranking:
        the target is missed or met at the start, or all trials failed.
    certainty : Certainty
        Whether the lead over all other algorithms is statistically significant.
    tied : tuple of ConfigSummary
        Configurations that differ from the winner by less than the resolution.
    """

    condition: str
    lines: tuple[ConfigSummary, ...]
    sentence: str
    winner: ConfigSummary | None = None
    certainty: Certainty = Certainty.NO_WINNER
    tied: tuple[ConfigSummary, ...] = ()

    @property
    def measure(self) -> str:
        """The ranked quantity: "time to target" or "time per epoch"."""
        return TO_TARGET if _has_target(self.lines[0]) else PER_EPOCH

    @property
    def seconds(self) -> float | None:
        """The winner's median `measure`."""
        return None if self.winner is None else median_seconds(self.winner)

    @property
    def text(self) -> str:
        """The sentence, preceded by its condition."""
        return f"{self.condition}: {self.sentence}" if self.condition else self.sentence

    @property
    def competitive_control(self) -> ConfigSummary | None:
        """The control, if it reaches the target within `CONTROL_FACTOR` of the best."""
        controls = [line for line in self.lines if line.is_control]
        others = [line for line in self.lines if not line.is_control]
        if not controls or not any(map(_has_result, others)):
            return None
        if self.measure != TO_TARGET:
            return None
        time = median_seconds(controls[0])
        close = 0.0 < time < inf and time <= CONTROL_FACTOR * median_seconds(others[0])
        return controls[0] if close else None

    def record(self) -> dict[str, object]:
        """Return the verdict as JSON values."""
        return {
            "case": self.lines[0].case,
            "slowdown": self.lines[0].group.first.trial.slowdown,
            "measure": self.measure,
            "winner": self.winner.algorithm if self.winner else None,
            "seconds": self.seconds,
            "certainty": self.certainty.value,
            "tied": [line.algorithm for line in self.tied],
            "control_is_competitive": self.competitive_control is not None,
            "sentence": self.sentence,
        }

    def __repr__(self) -> str:
        return f"<Verdict: {self.text}>"


def decide(
    lines: Sequence[ConfigSummary], invalid: Collection[str] = ()
) -> list[Verdict]:
    """Return one verdict per condition of a study, in the order of its table.

    Parameters
    ----------
    lines : sequence of ConfigSummary
        All configurations of the study.
    invalid : collection of str
        Ids of the trials that fail verification.
    """
    conditions: dict[tuple[str, str], list[ConfigSummary]] = {}
    for line in lines:
        key = (line.case, line.group.first.trial.slowdown)
        conditions.setdefault(key, []).append(line)
    any_slowdown = any(slowdown != "none" for _, slowdown in conditions)
    verdicts = []
    for (case, slowdown), members in conditions.items():
        label = "no slowdown" if slowdown == "none" else slowdown
        condition = ", ".join(filter(None, (case, label if any_slowdown else "")))
        ranking = tuple(sorted(members, key=_rank_key))
        verdicts.append(
            _flag_invalid(_flag_legacy(_decide(condition, ranking)), invalid)
        )
    return verdicts


def control_warning(verdicts: Sequence[Verdict]) -> str:
    """Return the warning that the workload needs no communication, or ``""``."""
    affected = [(v, line) for v in verdicts if (line := v.competitive_control)]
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
        others = f"{first.winner.algorithm} in {number(first.seconds)} s"
    return (
        f"This workload does not need communication{where}: workers that never"
        f" communicate ({control.algorithm}) reach the target in"
        f" {number(median_seconds(control))} s, and {others}{example}."
        " The ranking does not"
        " show which algorithm communicates best; set a tighter target or use a harder"
        " problem."
    )


def note(verdicts: Sequence[Verdict]) -> str:
    """Return the caveats that apply to all rankings of a study, or ``""``."""
    decided = [v for v in verdicts if v.winner]
    rows = [row for v in decided for line in v.lines for row in line.group.rows]
    parts = []
    ranked = [
        v for v in decided if v.measure == TO_TARGET and len(_contenders(v.lines)) > 1
    ]
    if ranked:
        shared = all(len(_learning_rates(v.lines)) == 1 for v in ranked)
        parts.append(
            "The ranking is untuned: all algorithms share one learning rate."
            if shared
            else "The ranking is untuned: only the study's learning rates were tried."
        )
    if any(row.fabric == "virtual" for row in rows):
        parts.append("Times are simulated, not measured.")
    if any(row.target.rule == "free-average" for row in rows):
        parts.append("As in the papers, the times exclude forming the average model.")
    return " ".join(parts)


def _decide(condition: str, lines: tuple[ConfigSummary, ...]) -> Verdict:
    """Return the verdict of one condition, whose lines are sorted by result."""
    if obstacle := _obstacle(lines):
        return Verdict(condition, lines, obstacle)
    winner, *others = _contenders(lines)
    rivals = [line for line in others if _has_result(line)]
    failed = [line.algorithm for line in others if not _has_result(line)]
    missing = (
        f"; not ranked because of failed trials: {_list_names(failed)}"
        if failed
        else ""
    )
    if not rivals:
        does = "reaches the target in" if _has_target(winner) else "takes"
        unit = "" if _has_target(winner) else " per epoch"
        sentence = (
            f"{winner.algorithm} {does} {_time(winner)}{unit}, with no other algorithm"
            f" to compare{missing}."
        )
        return Verdict(condition, lines, sentence, winner, Certainty.UNOPPOSED)
    tied = tuple(line for line in rivals if _is_tied(winner, line))
    behind = [line for line in rivals if not _is_tied(winner, line)]
    certainty, evidence = _certainty(winner, rivals, tied)
    if failed and certainty is Certainty.SIGNIFICANT:
        certainty = Certainty.INCONCLUSIVE
    sentence = _lead(winner, tied)
    reason = ""
    if behind:
        baseline = next((line for line in behind if line.is_reference), behind[0])
        shown = [baseline] if tied or baseline is behind[0] else [behind[0], baseline]
        sentence += f", {_margins(winner, shown)}"
        reason = explain(winner, baseline)
    sentence += f" ({evidence}){f'; {reason}' if reason else ''}{missing}."
    return Verdict(condition, lines, sentence, winner, certainty, tied)


def _obstacle(lines: Sequence[ConfigSummary]) -> str:
    """Return the reason why a condition has no winner, or ``""`` if it has one."""
    contenders = _contenders(lines)
    if not contenders:
        return "Only the control ran, so there is no winner."
    if not any(map(_has_result, contenders)):
        return "Every algorithm has failed trials, so there is no winner."
    best = contenders[0]
    if median_seconds(best) == 0.0 and _has_target(best):
        return (
            "The initial model already meets the target, so there is no winner; set a"
            " tighter target."
        )
    if median_seconds(best) == inf:
        return _describe_miss(lines)
    return ""


def _describe_miss(lines: Sequence[ConfigSummary]) -> str:
    """Return the sentence for a condition in which no contender has a finite median."""
    contenders = _contenders(lines)
    best = contenders[0]
    if not _has_target(best):
        return "Every algorithm has failed or diverged runs, so there is no winner."
    nobody = "No algorithm"
    if not all(map(_has_result, contenders)):
        nobody += " without failed trials"
    if any(line.is_control and line.group.reached for line in lines):
        nobody = f"Apart from the control, {nobody.lower()}"
    if reached := best.group.reached:
        return (
            f"{nobody} reaches the target in most runs, so there is no winner;"
            f" {best.algorithm} does in {reached} of {len(best.group.rows)}."
        )
    loss = _final_loss(best)
    closest = f"; {best.algorithm} ends with the lowest loss, {number(loss)}"
    return (
        f"{nobody} reaches the target, so there is no winner"
        f"{closest if loss < inf and len(contenders) > 1 else ''}."
    )


def _lead(winner: ConfigSummary, tied: Sequence[ConfigSummary]) -> str:
    """Return the main clause: the winner, or the tied leaders, and the time."""
    names = _list_names([line.algorithm for line in (winner, *tied)])
    if _has_target(winner):
        verb = (
            "tie as the fastest to the target" if tied else "reaches the target first"
        )
        return f"{names} {verb}, in {_time(winner)}"
    verb = "tie as the fastest" if tied else "is fastest"
    return f"{names} {verb} per epoch, at {_time(winner)}"


def _time(line: ConfigSummary) -> str:
    """Return a median time with its unit, and the number of runs that missed."""
    runs = len(line.group.rows)
    missed = runs - line.group.reached if _has_target(line) else 0
    suffix = f" ({missed} of its {runs} runs missed)" if missed else ""
    return f"{number(median_seconds(line))} s{suffix}"


def _margins(winner: ConfigSummary, others: Sequence[ConfigSummary]) -> str:
    """Return the winner's speedup over each of `others`, or their misses."""
    speedups = [
        f"{_speedup(winner, line)} than {line.algorithm}"
        for line in others
        if median_seconds(line) < inf
    ]
    misses = [
        f"{line.algorithm} {_failure(line)}"
        for line in others
        if median_seconds(line) == inf
    ]
    clauses = [" and ".join(speedups), f"while {' and '.join(misses)}" * bool(misses)]
    return ", ".join(filter(None, clauses))


def _speedup(winner: ConfigSummary, other: ConfigSummary) -> str:
    """Return "1.50 x faster", by the paired estimate of the table where it has one."""
    ratio = median_seconds(other) / median_seconds(winner)
    for line, reference, power in ((winner, other, -1), (other, winner, 1)):
        paired = line.relative_to_reference
        if paired and line.reference is reference.group and 0.0 < paired.value < inf:
            ratio = paired.value**power
    if ratio <= 1.0:  # the lower median need not be the faster one seed by seed
        return "no faster in paired runs"
    if number(ratio) == "1.00":
        return "under 1 % faster"
    return f"{number(ratio)} {TIMES} faster"


def _failure(line: ConfigSummary) -> str:
    """Return a verb phrase explaining why a configuration has no finite time."""
    group, runs = line.group, len(line.group.rows)
    if group.statuses["diverged"] == runs:
        return "diverges"
    if not _has_target(line):
        return "has failed runs"
    count = f" in {runs - group.reached} of {runs} runs" if group.reached else ""
    return f"misses it{count or ' within the budget'}"


def _certainty(
    winner: ConfigSummary,
    rivals: Sequence[ConfigSummary],
    tied: Sequence[ConfigSummary],
) -> tuple[Certainty, str]:
    """Return the certainty of the winner's lead, and a phrase describing it."""
    counts = sorted({len(line.group.rows) for line in (winner, *rivals)})
    if counts == [1]:
        certainty = Certainty.TIE if tied else Certainty.SINGLE_RUN
        return certainty, "one run each, so significance is untested"
    runs = f"{counts[0]} runs each"
    if len(counts) > 1:
        runs = f"{counts[0]} to {counts[-1]} runs each"
    if len(tied) == len(rivals):
        return Certainty.TIE, runs
    leader = find_leader([winner, *rivals])
    unsettled = [
        line.algorithm
        for line in (leader.tied if leader else rivals)
        if line not in tied
    ]
    if not unsettled:
        certainty = Certainty.TIE if tied else Certainty.SIGNIFICANT
        return certainty, f"statistically significant, {runs}"
    certainty = Certainty.TIE if tied else Certainty.INCONCLUSIVE
    if len(unsettled) == len(rivals) - len(tied):
        return certainty, f"inconclusive with {runs}"
    return certainty, (
        f"inconclusive against {_list_names(unsettled)}, otherwise statistically"
        f" significant, {runs}"
    )


def _is_tied(winner: ConfigSummary, other: ConfigSummary) -> bool:
    """Return whether two times differ by less than their resolution."""
    leader = find_leader([winner, other])
    lead = leader.runner_up if leader else None
    if lead and lead.significant:
        return False
    equal = isclose(
        median_seconds(winner), median_seconds(other)
    )  # simulated times can be equal
    return equal or bool(lead and lead.below_resolution and median_seconds(other) < inf)


def _flag_legacy(verdict: Verdict) -> Verdict:
    """Return the verdict with a caveat if it rests on the legacy time to target."""
    rows = [row for line in verdict.lines for row in line.group.rows]
    if verdict.winner is None or not has_legacy(rows):
        return verdict
    return _add_caveat(verdict, "the times use the legacy definition, which is biased")


def _flag_invalid(verdict: Verdict, invalid: Collection[str]) -> Verdict:
    """Return the verdict with a caveat if any of its runs fails verification."""
    names = [
        line.algorithm
        for line in verdict.lines
        if any(row.trial.id in invalid for row in line.group.rows)
    ]
    if not names:
        return verdict
    return _add_caveat(verdict, f"runs of {_list_names(names)} fail verification")


def _add_caveat(verdict: Verdict, reason: str) -> Verdict:
    """Return the verdict with a reason to doubt it; it is then never significant."""
    sentence = f"{verdict.sentence} Do not rely on this: {reason}."
    certainty = verdict.certainty
    if certainty is Certainty.SIGNIFICANT:
        certainty = Certainty.INCONCLUSIVE
    return replace(verdict, sentence=sentence, certainty=certainty)


def _rank_key(line: ConfigSummary) -> tuple[float, bool, float, float]:
    """Sort by time; without one, by the share of runs at the target, then by loss."""
    time = median_seconds(line)
    if time < inf:
        return time, line.is_control, 0.0, 0.0
    share = line.group.reached / len(line.group.rows)
    return inf, not _has_result(line), -share, _final_loss(line)


def _final_loss(line: ConfigSummary) -> float:
    loss = line.group.median(lambda row: row.quality.loss)
    return loss if loss is not None and loss < inf else inf


def _contenders(lines: Sequence[ConfigSummary]) -> list[ConfigSummary]:
    return [line for line in lines if not line.is_control]


def _has_target(line: ConfigSummary) -> bool:
    return bool(line.group.first.trial.target)


def _has_result(line: ConfigSummary) -> bool:
    """Return False if any run crashed or is unreadable, so that its time is unknown."""
    return not any(row.status in ("crashed", "unreadable") for row in line.group.rows)


def _learning_rates(lines: Sequence[ConfigSummary]) -> set[object]:
    return {
        line.group.first.trial.factors.get("optimizer.lr")
        for line in _contenders(lines)
    }


def _list_names(names: Sequence[str], separator: str = ", ") -> str:
    """Return "a, b and c", or "a, b and 5 more"; names with commas are quoted."""
    if separator == ", " and len(names) > 1:
        names = [f'"{name}"' if "," in name else name for name in names]
    if len(names) > MAX_NAMES:
        names = [*names[: MAX_NAMES - 1], f"{len(names) - MAX_NAMES + 1} more"]
    return " and ".join(filter(None, (separator.join(names[:-1]), names[-1])))

"""The verdicts of a study in words, with the labels that programs see."""

from collections.abc import Sequence
from dataclasses import replace
from math import inf
from typing import Any

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.confirmation import Confirmation
from dsgd_bench.analysis.decision.doubts import Doubt, NoWinner
from dsgd_bench.analysis.decision.ranking import decide_conditions
from dsgd_bench.analysis.decision.verdict import TO_TARGET, Certainty, Verdict
from dsgd_bench.analysis.leader import Lead, paired_speedup
from dsgd_bench.analysis.unlike_jobs import UNLIKE_JOBS, find_slower_jobs
from dsgd_bench.analysis.winners import list_contenders, median_seconds, read_final_loss
from dsgd_bench.report.answer.verdict_reason import explain_difference
from dsgd_bench.report.conditions import describe_configs, name_condition
from dsgd_bench.report.tables.numbers import TIMES, format_number, format_range
from dsgd_bench.report.tables.results import PAIRED_NOTE, pairing_matters
from dsgd_bench.report.warnings.jobs import describe_slower_hosts
from dsgd_bench.report.warnings.short_runs import short_run_caveat

NO_COMMUNICATION = "no-communication"
"""Kind of the warning that the control does about as well as the winner."""

MAX_NAMES = 3
"""Number of names that a sentence lists before it counts the rest."""

NO_WINNER = ", so there is no winner"
DO_NOT_RELY = "Do not rely on this"
INITIAL_PHASE = "its warm-up or first period"


NO_WINNER_CAUSES = {
    NoWinner.UNSTABLE: "Every algorithm that reaches the target also diverges",
    NoWinner.ONLY_CONTROL: "Only the control ran",
    NoWinner.UNEXERCISED: f"Every algorithm was still in {INITIAL_PHASE}",
    NoWinner.FAILED: "Every algorithm has failed trials",
    NoWinner.UNREADABLE: "Every algorithm has unreadable trials",
    NoWinner.UNLIKE_JOBS: UNLIKE_JOBS.capitalize(),
    NoWinner.MET_AT_START: "The initial model already meets the target",
    NoWinner.UNTIMED: "Every algorithm has failed or diverged runs",
}


def decide(*arguments: Any, **options: Any) -> list[Verdict]:
    """Return the verdicts of `decide_conditions`, with their sentences and doubts."""
    verdicts = []
    for verdict in decide_conditions(*arguments, **options):
        causes = verdict.doubt_causes
        sentences = [_write_sentence(verdict)]
        sentences += [f"{DO_NOT_RELY}: {_describe_doubt(doubt)}." for doubt in causes]
        if cut := verdict.interrupted:
            sentences.append(describe_interruption([cut]))
        doubts = tuple(map(_word_doubt, causes))
        verdicts.append(replace(verdict, sentence=" ".join(sentences), doubts=doubts))
    return verdicts


def describe_interruption(confirmations: Sequence[Confirmation]) -> str:
    """Return the advice on confirmations that lack some of their trials."""
    names = _list_names([*dict.fromkeys(x.leader.name for x in confirmations)])
    return (
        f"The confirmation of {names} is incomplete. Unless its job is queued or"
        " running, run again with --confirm"
    )


def list_beaten_trials(verdicts: Sequence[Verdict]) -> set[str]:
    """Return the trial ids of the forms that are not the best of their row."""
    shown = {id(row) for verdict in verdicts for row in verdict.rows}
    beaten = [x for verdict in verdicts for x in verdict.configs if id(x) not in shown]
    return {run.trial.id for config in beaten for run in config.group.runs}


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
        run for v in decided for config in v.configs for run in config.group.runs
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
    return short_run_caveat([list_contenders(v.configs) for v in _list_races(verdicts)])


def _list_races(verdicts: Sequence[Verdict]) -> list[Verdict]:
    """Return the verdicts that rank several algorithms by their time to a target."""
    decided = [v for v in verdicts if v.winner and v.measure == TO_TARGET]
    return [v for v in decided if len(list_contenders(v.configs)) > 1]


def _describe_tuning(verdicts: Sequence[Verdict]) -> str:
    """Return a sentence on whether the rankings are tuned, and with which effort."""
    searches = [c.group.tuning for v in verdicts for c in list_contenders(v.configs)]
    trials = sorted({search.trials for search in searches if search})
    if not trials:
        shared = all(len(_learning_rates(v.configs)) == 1 for v in verdicts)
        tried = (
            "all algorithms share one learning rate"
            if shared
            else "only the study's learning rates were tried"
        )
        if all(c.has_pilot_rate for v in verdicts for c in list_contenders(v.configs)):
            tried = "the learning rates come from a pilot"
        return f"The ranking is untuned: {tried} (see dsgd-bench tune)."
    if not all(searches):
        configs = [config for v in verdicts for config in list_contenders(v.configs)]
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


def _write_sentence(verdict: Verdict) -> str:
    winner = verdict.winner
    if winner is None:
        return no_winner_reason(verdict)
    if verdict.certainty is Certainty.UNOPPOSED:
        predicate = "reaches the target in" if _has_target(winner) else "takes"
        unit = "" if _has_target(winner) else " per epoch"
        return (
            f"{winner.algorithm} {predicate} {_describe_time(winner)}{unit}, with no"
            f" other algorithm to compare{_describe_unexercised(verdict.configs)}."
        )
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


def no_winner_reason(verdict: Verdict, *, for_readers: bool = False) -> str:
    """Return the sentence of a condition that has no winner."""
    contenders, ending = list_contenders(verdict.configs), ""
    if verdict.no_winner not in NO_WINNER_CAUSES:
        name = contenders[0].name if for_readers else contenders[0].algorithm
        return _describe_miss(verdict.configs, name)
    if verdict.no_winner is NoWinner.UNLIKE_JOBS:
        runs = [run for config in contenders for run in config.group.runs]
        ending = f": {describe_slower_hosts(find_slower_jobs(runs))}"
    elif verdict.no_winner is NoWinner.MET_AT_START:
        ending = "; set a tighter target"
    return f"{NO_WINNER_CAUSES[verdict.no_winner]}{NO_WINNER}{ending}."


def _describe_miss(configs: Sequence[ConfigSummary], best_name: str) -> str:
    """Return the sentence for a condition in which no contender has a finite median."""
    contenders = list_contenders(configs)
    best = contenders[0]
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
            f" {best_name} does in {reached} of {len(best.group.runs)}."
        )
    loss = read_final_loss(best)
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
    runs = len(config.compared.runs)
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
    group, runs = config.compared, len(config.compared.runs)
    if group.statuses["diverged"] == runs:
        return "diverges"
    if not _has_target(config):
        return "has failed runs"
    count = f" in {runs - group.reached} of {runs} runs" if group.reached else ""
    return f"misses it{count or ' within the budget'}"


def _describe_evidence(verdict: Verdict) -> str:
    """Return the number of runs, and which leads are significant."""
    ranked = [*verdict.leaders, *verdict.behind]
    runs = format_range([str(len(config.group.runs)) for config in ranked])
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


def _word_doubt(doubt: Doubt) -> str:
    return doubt.kind.value.format(_list_names(doubt.names))


def _describe_doubt(doubt: Doubt) -> str:
    """Return a doubt with the details of any disturbance."""
    if doubt.disturbance is None:
        return _word_doubt(doubt)
    return (
        f"a rank of {doubt.names[0]} {doubt.disturbance}, which could change the"
        " ranking"
    )


def _has_target(config: ConfigSummary) -> bool:
    return bool(config.trial.target)


def _learning_rates(configs: Sequence[ConfigSummary]) -> set[object]:
    return {
        config.trial.factors.get("optimizer.lr") for config in list_contenders(configs)
    }


def _list_names(names: Sequence[str], separator: str = ", ") -> str:
    """Return "a, b and c", or "a, b and 5 more"; names with commas are quoted."""
    if separator == ", " and len(names) > 1:
        names = [f'"{name}"' if "," in name else name for name in names]
    if len(names) > MAX_NAMES:
        names = [*names[: MAX_NAMES - 1], f"{len(names) - MAX_NAMES + 1} more"]
    return " and ".join(filter(None, (separator.join(names[:-1]), *names[-1:])))

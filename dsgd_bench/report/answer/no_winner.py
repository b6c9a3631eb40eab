"""The sentences on a condition without a winner, and on rows without a rank."""

from collections.abc import Sequence
from math import inf

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.doubts import NoWinner
from dsgd_bench.analysis.decision.verdict import Verdict
from dsgd_bench.analysis.unlike_jobs import UNLIKE_JOBS, find_slower_jobs
from dsgd_bench.analysis.winners import list_contenders, read_final_loss
from dsgd_bench.report.answer.names import list_names
from dsgd_bench.report.tables.numbers import format_number
from dsgd_bench.report.warnings.jobs import describe_slower_hosts

NO_WINNER = ", so there is no winner"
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


def describe_no_winner(verdict: Verdict) -> str:
    """Return the sentence of a condition that has no winner."""
    if verdict.no_winner not in NO_WINNER_CAUSES:
        return _describe_miss(verdict.configs)
    ending = ""
    if verdict.no_winner is NoWinner.UNLIKE_JOBS:
        contenders = list_contenders(verdict.configs)
        runs = [run for config in contenders for run in config.group.runs]
        ending = f": {describe_slower_hosts(find_slower_jobs(runs))}"
    elif verdict.no_winner is NoWinner.MET_AT_START:
        ending = "; set a tighter target"
    return f"{NO_WINNER_CAUSES[verdict.no_winner]}{NO_WINNER}{ending}."


def _describe_miss(configs: Sequence[ConfigSummary]) -> str:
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
        return f"Only {best.name} ran, and it misses the target{NO_WINNER}."
    if reached := best.group.reached:
        return (
            f"{subject} reaches the target in most runs{NO_WINNER};"
            f" {best.name} does in {reached} of {len(best.group.runs)}."
        )
    loss = read_final_loss(best)
    closest = f"; {best.name} ends with the lowest loss, {format_number(loss)}"
    return (
        f"{subject} reaches the target{NO_WINNER}"
        f"{closest if loss < inf and len(contenders) > 1 else ''}."
    )


def describe_unexercised(configs: Sequence[ConfigSummary]) -> str:
    """Return a sentence on the algorithms whose mechanism never acted, if any."""
    phases = [(x.name, phase) for x in configs if (phase := x.unfinished_phase)]
    if not phases:
        return ""
    if len(phases) == 1:
        ((name, phase),) = phases
        return f"The ranking omits {name}, because it was still in {phase.name}."
    names = list_names([name for name, _ in phases])
    return f"The ranking omits {names}, because each was still in {INITIAL_PHASE}."

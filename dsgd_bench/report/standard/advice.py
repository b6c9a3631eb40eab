"""The sentences of the answer: which algorithm to use, by what margin, and why."""

from collections.abc import Callable, Iterator, Sequence
from math import isfinite

from dsgd_bench.config.benchmark_forms import BASELINE
from dsgd_bench.report.standard import places, ranking
from dsgd_bench.report.standard.grid import GridEntry, ResultGrid
from dsgd_bench.report.standard.ranking import MIN_LEAD, Standing
from dsgd_bench.report.standard.rows import UNDISTURBED
from dsgd_bench.report.tables.numbers import format_number, format_percent
from dsgd_bench.report.verdict import DISTURBED
from dsgd_bench.report.verdict_reason import find_cause

MAX_CHARACTERS = 380
"""Length of the opening, which is four lines, above which it gives fewer details."""

MIN_COMMUNICATION_SHARE = 0.1
"""Fraction of the time from which communication explains a defeat by one node."""

REMEDIES = {
    ranking.ONE_RANK: "Run the benchmark on several ranks.",
    ranking.ONE_REPEAT: "Run it with study.repeats = 3.",
    ranking.INCOMPLETE: "Wait for the jobs that are still running, or else resume the"
    " study with the command that started it.",
    DISTURBED: "Run the benchmark again in another results folder, on nodes that the"
    " job has to itself; until then, keep allreduce.",
}

CostPhrase = Callable[[GridEntry], str]
"""Returns a verb phrase on an entry's cost: "is predicted to take 4.64 hours"."""


def describe_standing(standing: Standing, grid: ResultGrid, cost: CostPhrase) -> str:
    """Return the verdict of one situation as a sentence."""
    condition, size = standing.situation
    where = f"On {places.name_size(size, grid.sizes)}"
    if condition != UNDISTURBED or len(grid.conditions) > 1:
        where += f", {places.name_condition(condition).removeprefix('when ')}"
    if not standing.leaders:
        return f"{where}, there is no leader, because {standing.obstacle}."
    winner, *tied = standing.leaders
    verb = "keep" if tied and winner.row == BASELINE else "use"
    text = f"{where}, {verb} {_name_choice(winner)}: it {cost(winner)}"
    if rival := _choose_beaten_rival(standing):
        text += _describe_margin(winner, rival, explain=True)
    if tied:
        names = places.join_names([entry.row for entry in tied])
        text += f"{', and' if ', which' not in text else '. It'} ties with {names}"
        if not rival and (why := explain_gap(winner, tied[0], is_tie=True)):
            text += f"; {tied[0].row} {why}" if tied[1:] else f", which {why}"
    return f"{text}."


def write_opening(
    standings: Sequence[Standing], grid: ResultGrid, cost: CostPhrase
) -> str:
    """Return the verdict on the largest job, and where another row is recommended."""
    decided = [each for each in standings if each.leaders]
    if not decided:
        obstacle = standings[-1].obstacle
        remedy = REMEDIES.get(obstacle, "")
        return (
            f"No algorithm is named as the leader, because {obstacle}. {remedy}".strip()
        )
    main = choose_main(decided, grid)
    first = describe_standing(main, grid, cost)
    for second in _describe_others(main, decided, grid):
        if len(text := f"{first} {second}".strip()) <= MAX_CHARACTERS:
            break
    return text


def choose_main(decided: Sequence[Standing], grid: ResultGrid) -> Standing:
    """Return the standing of the opening: the largest job under the first condition."""
    condition = min((x.situation.condition for x in decided), key=grid.conditions.index)
    return [each for each in decided if each.situation.condition == condition][-1]


def describe_settings(standings: Sequence[Standing], grid: ResultGrid) -> str:
    """Return the study keys of the form that the opening recommends, or ``""``."""
    if not (decided := [each for each in standings if each.leaders]):
        return ""
    winner = choose_main(decided, grid).leaders[0]
    if not (winner.form.kind and winner.runs):
        return ""
    keys = [winner.form.kind, *(f"{k} = {v}" for k, v in winner.form.settings.items())]
    keys += ['ranks_per_worker = "node"'] * (winner.runs[0].trial.ranks_per_worker > 1)
    if keys == [winner.row] or winner.config is None:
        return ""
    origin = ", our extension," * winner.form.is_extension
    return f"The recommended form{origin} runs as {', '.join(keys)}."


def explain_gap(winner: GridEntry, other: GridEntry, *, is_tie: bool = False) -> str:
    """Return a verb phrase on how `other` differs in throughput and in samples."""
    speed = other.rate / winner.rate
    pace = ""
    if speed >= MIN_LEAD:
        pace = f"processes {format_number(speed)} times as many samples per second"
    elif speed * MIN_LEAD <= 1.0:
        pace = _explain_slowness(winner, other)
    if not (winner.factor and other.factor and isfinite(other.factor.high)):
        return pace
    value, low, high = (each / winner.factor.value for each in other.factor)
    ends = f"{low:.1f}", f"{high:.1f}"
    if (is_tie or not other.is_estimate) and ends[0] != ends[1]:
        need = f"needs {' to '.join(ends)} times the samples"
    elif value >= MIN_LEAD:
        need = f"needs {format_number(value)} times the samples"
    elif value * MIN_LEAD <= 1.0:
        need = f"needs {format_percent(1.0 - value)} % fewer samples"
    else:
        return pace
    conjunction = "and" if (speed < 1.0) == (value > 1.0) else "but"
    return f"{pace} {conjunction} {need}" if pace else need


def _name_choice(entry: GridEntry) -> str:
    return entry.form.title if entry.form.kind else f"only {entry.row}"


def _explain_slowness(winner: GridEntry, other: GridEntry) -> str:
    if winner.config and other.config and winner.form.kind and other.form.kind:
        if cause := find_cause(winner.config, other.config):
            return str(cause)
    elif other.config and other.form.kind:
        shares = other.config.group.shares
        share = shares.get("waiting", 0.0) + shares.get("transfer", 0.0)
        if share >= MIN_COMMUNICATION_SHARE:
            return (
                f"spent {format_percent(share)} % of the time waiting and transferring"
            )
    share_text = format_percent(other.rate / winner.rate)
    return f"processes {share_text} % as many samples per second"


def _choose_beaten_rival(standing: Standing) -> GridEntry | None:
    """Return the baseline if it lost, or else the runner-up behind a single leader."""
    beaten = [entry for entry in standing.ranked if not standing.leads(entry.row)]
    rivals = [entry for entry in beaten if entry.row == BASELINE]
    return next(iter(rivals or beaten * (len(standing.leaders) == 1)), None)


def _describe_margin(winner: GridEntry, rival: GridEntry, *, explain: bool) -> str:
    if not (winner.is_estimate and rival.is_estimate):
        return f", ahead of {rival.row}"
    ratio = format_number(rival.cost.value / winner.cost.value)
    why = explain_gap(winner, rival) if explain else ""
    return f", {ratio} times as fast as {rival.row}" + f", which {why}" * bool(why)


def _describe_others(
    main: Standing, decided: Sequence[Standing], grid: ResultGrid
) -> Iterator[str]:
    """Yield ever shorter sentences on the situations other than the `main` one."""
    others: dict[str, list[Standing]] = {}
    for each in decided:
        if not each.leads(main.winner):
            others.setdefault(each.winner, []).append(each)
    if not others:
        cases = "case" if len(decided) == len(grid.situations) else "decided case"
        yield f"It also leads or ties in every other {cases}." * (len(decided) > 1)
        return
    for explain, with_margin in ((True, True), (False, True), (False, False)):
        clauses = [
            f"{'only ' * (not won[0].leaders[0].form.kind)}{row}"
            f" {places.describe_situations([x.situation for x in won], grid)}"
            + _describe_best_margin(won, explain=explain)
            * with_margin
            for row, won in others.items()
        ]
        yield f"Use {'; '.join(clauses)}."
    yield f"In other cases, use {places.join_names(list(others), 'or')}; see the table."


def _describe_best_margin(won: Sequence[Standing], *, explain: bool) -> str:
    """Return the largest margin over the baseline, in parentheses; empty if none."""
    pairs = [
        (each.leaders[0], rival)
        for each in won
        for rival in each.ranked
        if rival.row == BASELINE and not each.leads(BASELINE)
    ]
    if not pairs:
        return ""
    best = max(pairs, key=lambda pair: pair[1].cost.value / pair[0].cost.value)
    margin = _describe_margin(*best, explain=explain).removeprefix(", ")
    return f" ({'up to ' * (len(won) > 1)}{margin})"

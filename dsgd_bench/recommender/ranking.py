"""Ranking of algorithms for ``recommend``: winner, margin and main time cost."""

from collections.abc import Mapping, Sequence
from math import inf

from dsgd_bench.analysis.comparison import Line
from dsgd_bench.analysis.winners import ranked, seconds, surely
from dsgd_bench.report.tables import results
from dsgd_bench.report.tables.numbers import TIMES, number, percent
from dsgd_bench.report.tables.results import Column, Table

SENTENCES = {
    "compute": "computes {} % of the time",
    "injected": "spends {} % of the time in injected delays",
    "waiting": "waits for others {} % of the time",
    "transfer": "sends and receives {} % of the time",
    "update": "updates models {} % of the time",
}
"""Description of a worker's activity for each time category."""

BUSY = 0.9
"""Minimum share of compute time at which `why` names computing, not an overhead."""

CLEARLY = 1.1
"""Speedup needed to report a different winner under conditions simulated only once."""


def candidates(lines: Sequence[Line]) -> list[Line]:
    """Return the configurations that can be recommended: all except the control."""
    return [line for line in lines if not line.is_control]


def table(lines: Sequence[Line]) -> Table:
    """Return the ranking table, with each algorithm's times, traffic and main cost.

    The control comes last and is not numbered.
    """
    order = ranked(candidates(lines))
    places = {id(line): str(place) for place, line in enumerate(order, 1)}
    order += [line for line in lines if line.is_control]
    columns = (
        Column("", "", lambda line: places.get(id(line), ""), left=True),
        Column("algorithm", "", _name, left=True),
        Column("main cost", "", why, left=True, wide=True),
        Column("time to target", "s", results.time_to_target),
        Column(results.AGAINST, f"{TIMES} to target", results.against),
        Column("epoch", "s", lambda line: _median(line, "time_per_epoch")),
        Column("staleness", "mean/max", results.staleness),
        Column("sent", "MB/grad.", _megabytes),
    )
    cells = tuple(tuple(column.cell(line) for column in columns) for line in order)
    return Table(columns, cells)


def _name(line: Line) -> str:
    return f"{line.algorithm} (control)" if line.is_control else line.algorithm


def _median(line: Line, name: str) -> str:
    found = getattr(line.group, name)
    return number(found.value if found else None)


def _megabytes(line: Line) -> str:
    found = line.group.median(lambda row: row.traffic.bytes_out)
    return number(None if found is None else found / 1e6)


def why(line: Line) -> str:
    """Describe the workers' largest overhead, or their compute share if it is high."""
    shares = {span: line.group.shares.get(span, 0.0) for span in SENTENCES}
    if not any(shares.values()):
        return ""
    most = "compute"
    if shares["compute"] < BUSY:
        most = max(
            (span for span in shares if span != "compute"), key=shares.__getitem__
        )
    return SENTENCES[most].format(percent(shares[most]))


def missed(lines: Sequence[Line]) -> str:
    """Return a sentence listing algorithms that missed the target in any run."""
    late = [
        line for line in candidates(lines) if line.group.reached < len(line.group.rows)
    ]
    if not late:
        return ""
    steps = late[0].group.first.trial.factors.get("budget.steps")
    ended = f"within {steps} steps per worker" if steps else "within the budget"
    names = ", ".join(line.algorithm for line in late)
    return f"Missed the target {ended} in at least one repeat: {names}."


def leaders(lines: Sequence[Line]) -> list[str]:
    """Return the fastest algorithm, followed by those that it does not always beat.

    The list is empty if no algorithm reached the target in most repeats. The control is
    never included.
    """
    lines = candidates(lines)
    if min(map(seconds, lines), default=inf) == inf:
        return []
    first, *others = ranked(lines)
    close = [line.algorithm for line in others if not surely(first, line)]
    return [first.algorithm, *close]


def verdict(lines: Sequence[Line]) -> str:
    """Return a sentence naming the fastest algorithm and how clear its lead is."""
    if not (found := leaders(lines)):
        return "No algorithm reached the target in most repeats."
    first, *others = ranked(candidates(lines))
    said = f"{first.algorithm} reaches the target first"
    if close := found[1:]:
        return f"{said}, but its lead over {', '.join(close)} is within noise."
    if not others:
        return f"{said}: it is the only candidate."
    if seconds(others[0]) == inf:
        return f"{said}: no other algorithm reaches it in most repeats."
    runs, ahead = len(first.group.rows), seconds(others[0]) / seconds(first)
    gain = f"{number(ahead)} {TIMES} faster than {others[0].algorithm}"
    return f"{said}, in {runs} of {runs} repeats, {gain}."


def changes(lines: Sequence[Line], beside: Mapping[str, Sequence[Line]]) -> str:
    """Describe whether the winner changes under alternative conditions.

    A different winner is reported only if it clearly beats all the `leaders` of `lines`
    under the alternative condition.

    Parameters
    ----------
    lines : sequence of Line
        Results under the main condition.
    beside : mapping of str to sequence of Line
        Results under each alternative condition, keyed by its description.
    """
    here = leaders(lines)
    unknown = [words for words, found in beside.items() if not leaders(found)]
    firsts = {w: _another(here, beside[w]) for w in beside if w not in unknown}
    said = []
    if others := [f"{name} with {words}" for words, name in firsts.items() if name]:
        said.append(f"The winner would be {', and '.join(others)}.")
    elif firsts:
        said.append(f"The winner is unchanged with {', and with '.join(firsts)}.")
    if unknown:
        conditions = ", or with ".join(unknown)
        said.append(f"No algorithm reaches the target with {conditions}.")
    return " ".join(said)


def _another(here: Sequence[str], lines: Sequence[Line]) -> str:
    """Return the fastest algorithm if it clearly beats all in `here`, else ``""``."""
    first = ranked(candidates(lines))[0]
    ahead = all(
        seconds(line) > CLEARLY * seconds(first) and surely(first, line)
        for line in lines
        if line.algorithm in here
    )
    return first.algorithm if ahead else ""

"""Which algorithm is first, how surely, and where time goes, for ``recommend``."""

from collections.abc import Mapping, Sequence
from math import inf

from dsgd_bench.analysis.comparison import Line
from dsgd_bench.analysis.winners import ranked, seconds, surely
from dsgd_bench.report import tables
from dsgd_bench.report.numbers import TIMES, number, percent
from dsgd_bench.report.tables import Column, Table

SENTENCES = {
    "compute": "computes {} % of the time",
    "injected": "waits {} % of the time for what makes workers slow",
    "waiting": "waits for others {} % of the time",
    "transfer": "sends and receives {} % of the time",
    "update": "updates models {} % of the time",
}
"""What a worker does, by the span that it is booked on."""

BUSY = 0.9
"""Share of computing above which nothing else needs to be named."""

CLEARLY = 1.1
"""How many times sooner another algorithm must be, where each ran once, to be first."""


def candidates(lines: Sequence[Line]) -> list[Line]:
    """Return the lines that can be recommended: all but the control."""
    return [line for line in lines if not line.is_control]


def table(lines: Sequence[Line]) -> Table:
    """Return the algorithms in their order, with what each costs, and why.

    The control comes last and has no place number.
    """
    order = ranked(candidates(lines))
    places = {id(line): str(place) for place, line in enumerate(order, 1)}
    order += [line for line in lines if line.is_control]
    columns = (
        Column("", "", lambda line: places.get(id(line), ""), left=True),
        Column("algorithm", "", _name, left=True),
        Column("where its time goes", "", why, left=True, wide=True),
        Column("time to target", "s", tables.time_to_target),
        Column(tables.AGAINST, f"{TIMES} to target", tables.against),
        Column("epoch", "s", lambda line: _median(line, "time_per_epoch")),
        Column("staleness", "mean/max", tables.staleness),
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
    """Say where most of the time of its workers goes that is not computing."""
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
    """Return which algorithms did not reach the target, and when they ended."""
    late = [
        line for line in candidates(lines) if line.group.reached < len(line.group.rows)
    ]
    if not late:
        return ""
    steps = late[0].group.first.trial.factors.get("budget.steps")
    ended = f"after {steps} steps per worker" if steps else "within the budget"
    names = ", ".join(line.algorithm for line in late)
    return f"Not always at the target {ended}: {names}."


def leaders(lines: Sequence[Line]) -> list[str]:
    """Return the first algorithm, and those over which its lead is within noise.

    Nothing if none reached the target in most repeats. The control never leads.
    """
    lines = candidates(lines)
    if min(map(seconds, lines), default=inf) == inf:
        return []
    first, *others = ranked(lines)
    close = [line.algorithm for line in others if not surely(first, line)]
    return [first.algorithm, *close]


def verdict(lines: Sequence[Line]) -> str:
    """Return which algorithm is first, and how surely."""
    if not (found := leaders(lines)):
        return "No algorithm reached the target in most repeats."
    first, *others = ranked(candidates(lines))
    said = f"{first.algorithm} reaches the target first"
    if close := found[1:]:
        return f"{said}, but its lead over {', '.join(close)} is within noise."
    if not others:
        return f"{said}: there is no other."
    if seconds(others[0]) == inf:
        return f"{said}: no other reaches it in most repeats."
    runs, ahead = len(first.group.rows), seconds(others[0]) / seconds(first)
    gain = f"{number(ahead)} {TIMES} sooner than {others[0].algorithm}"
    return f"{said}, in {runs} of {runs} repeats, {gain}."


def changes(lines: Sequence[Line], beside: Mapping[str, Sequence[Line]]) -> str:
    """Return in a sentence under which other conditions another algorithm is first.

    It must be clearly ahead there of all that lead here.

    Parameters
    ----------
    lines : sequence of Line
        What was found here.
    beside : mapping of str to sequence of Line
        The other conditions, in words, and what was found there.
    """
    here = leaders(lines)
    unknown = [words for words, found in beside.items() if not leaders(found)]
    firsts = {w: _another(here, beside[w]) for w in beside if w not in unknown}
    said = []
    if others := [f"{name} with {words}" for words, name in firsts.items() if name]:
        said.append(f"It would be {', and '.join(others)}.")
    elif firsts:
        said.append(f"It would be no other with {', or with '.join(firsts)}.")
    if unknown:
        said.append(f"None reaches the target with {', or with '.join(unknown)}.")
    return " ".join(said)


def _another(here: Sequence[str], lines: Sequence[Line]) -> str:
    """Return the first algorithm, if it is clearly ahead of those `here`; or ``""``."""
    first = ranked(candidates(lines))[0]
    ahead = all(
        seconds(line) > CLEARLY * seconds(first) and surely(first, line)
        for line in lines
        if line.algorithm in here
    )
    return first.algorithm if ahead else ""

"""The notes below the table of predicted hours."""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence

from dsgd_bench.report.standard import places
from dsgd_bench.report.standard.grid import GridEntry, ResultGrid
from dsgd_bench.report.standard.ranking import Standing
from dsgd_bench.report.standard.rows import Situation
from dsgd_bench.report.standard.table import format_amount
from dsgd_bench.report.tables.grouped import MARK

CONDITIONS_NOTE = (
    "The slow rank takes 3 times as long, and the heavy tail is rare long delays."
    " All rows send 32-bit values."
)

MAX_CLAUSES = 2
"""Number of reasons for extrapolation, or of changed leaders, that a note gives."""


def explain_columns(
    columns: Collection[str], *, is_simulated: bool, has_leaders: bool
) -> str:
    """Return the legend: predicted and measured columns, and the table's marks."""
    origin = "simulated" if is_simulated else "measured"
    factor = " (sample factor)" * ("sample factor" in columns)
    mark = f"; {MARK} marks the leader or the tied ones" * has_leaders
    return (
        f"Hours are predicted from the {origin} samples per second and the extra"
        f" samples{factor} that large batches, late gradients and differing models"
        f" cost. A range is their uncertainty{mark}. {CONDITIONS_NOTE}"
    )


def summarize_columns(*, is_simulated: bool, has_leaders: bool) -> str:
    """Return a short form of `explain_columns`."""
    origin = "simulated" if is_simulated else "measured"
    mark = f" {MARK} leads or ties." * has_leaders
    return f"Hours are predicted, within the ranges; samples/s are {origin}.{mark}"


def describe_alone(
    standings: Sequence[Standing], grid: ResultGrid
) -> tuple[tuple[str, str], ...]:
    """Return the row of one node alone, for the largest size that has this rival."""
    rivals: dict[str, GridEntry] = {
        each.situation.condition: entry
        for each in standings
        for entry in each.ranked
        if not entry.form.kind
    }
    if not rivals:
        return ()
    condition, usual = next(iter(rivals.items()))
    hours = format_amount(usual.cost.value)
    others = [
        f"{text} {places.name_condition(name)}"
        for name, entry in rivals.items()
        if name != condition and (text := format_amount(entry.cost.value)) != hours
    ]
    text = f"{hours} hours{f' ({places.join_names(others)})' * bool(others)}"
    text += f", {format_amount(usual.rate)} samples/s, {usual.form.name}"
    if leading := [each.situation for each in standings if each.leads(usual.row)]:
        text += f"; {MARK} it leads or ties {places.describe_situations(leading, grid)}"
    return ((usual.row, text),)


def describe_extrapolation(standings: Sequence[Standing], grid: ResultGrid) -> str:
    """Return where the law is used outside its calibration, or ``""``."""
    found = [
        (x.situation, entry) for x in standings for entry in x.ranked if entry.remark
    ]
    if not found:
        return ""
    rows = [row for row in grid.rows if any(entry.row == row for _, entry in found)]
    smallest = min(situation.size for situation, _ in found)
    clauses = list(dict.fromkeys(entry.remark for _, entry in found))[:MAX_CLAUSES]
    where = f" from {places.name_size(smallest, grid.sizes)}" * (len(grid.sizes) > 1)
    return f"Extrapolated{where}: {places.join_names(rows)} ({'; '.join(clauses)})."


def describe_sensitivity(
    standings: Mapping[Situation, Standing],
    changed: Mapping[Situation, Standing],
    grid: ResultGrid,
    critical_batch: float,
) -> str:
    """Return the recommendations that differ with a third of the critical batch."""
    won = defaultdict(list)
    for situation, each in changed.items():
        if each.winner and standings[situation].winner not in ("", each.winner):
            won[each.winner].append(situation)
    subject = (
        "a critical batch (which doubles the samples needed) of"
        f" {critical_batch / 3:,.0f} instead of {critical_batch:,.0f}"
    )
    if not won:
        return f"The advice holds with {subject}."
    clauses = [f"{row} {places.describe_situations(x, grid)}" for row, x in won.items()]
    if len(clauses) > MAX_CLAUSES:
        count = sum(map(len, won.values()))
        clauses = [f"{places.join_names(list(won), 'or')} in {count} other cases"]
    return f"With {subject}, use {'; '.join(clauses)}."

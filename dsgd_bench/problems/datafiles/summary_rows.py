"""Rows of a spreadsheet that are not samples: totals, subtotals, averages and notes.

Neither a caption nor empty cells suffice, because a company may be called "Total" and a
sample may be sparse. They only lower the evidence that the numbers have to give.

A row is left out if its numbers are the sums, means or counts of the table or of a
group of rows, even rounded or without a caption. Medians, extremes, standard deviations
and notes below the table are left out too. A doubtful row stays, with a warning. So
does a single complete row without a caption, unless it is the table's precise total,
or an exact statistic below it.
"""

import math
from collections import Counter
from dataclasses import dataclass

import numpy as np

from dsgd_bench.io.phrases import inflect
from dsgd_bench.io.table_layout import quote
from dsgd_bench.problems.datafiles import column_kinds
from dsgd_bench.problems.datafiles.aggregates import Numbers, Totals
from dsgd_bench.problems.datafiles.table import Table
from dsgd_bench.problems.datafiles.table_cells import Mask, Rows, TableCells

MIN_SAMPLES = 5
"""Fewer rows are not summarized, and may add up by chance."""

FOOTER_ROWS, MAX_GROUP_ROWS = 30, 2**13
"""Maximum numbers of rows below the samples, and between two subtotals."""

CAPTIONED_CHANCE, SPARSE_CHANCE, COMPLETE_CHANCE, PLAIN_CHANCE = 0.1, 0.01, 3e-4, 1e-5
"""Chances below which a row of the footer is a summary: if it has a caption, if it is
half empty, if all of its numbers fit, and otherwise."""

SUBTOTAL_CHANCE, CERTAIN_CHANCE = 0.05, 1e-9
"""Chances below which a row may be one of many subtotals, and is a summary anywhere."""

LABEL_CHANCE = 0.2
"""Chance below which a label supports a summary. Features alone do not, because those
of a sample may have been filled with their means."""

MAX_COMPLETE_ROWS = 8
"""Maximum number of rows in the footer that have neither a caption nor a gap."""

MAX_TOTAL_ERROR, TOTAL_PRECISION = 1e-3, 1e-6
"""A single complete row is a total if half of its numbers are within this relative
error of the sums, and the product of their errors is below this precision."""

STATISTICS = 5
"""Number of values that `_compute_statistics` returns."""

MAX_LISTED_ROWS = 4


@dataclass(frozen=True)
class SummaryRows:
    """The indices of the rows that are not samples, and the notes on them.

    `has_doubt` says whether a row stays although it resembles a summary.
    """

    rows: Rows
    notes: tuple[str, ...]
    has_doubt: bool


@np.errstate(all="ignore")  # empty cells and groups give NaN
def find(table: Table, *, drops_doubtful: bool = False) -> SummaryRows:
    """Return the summaries and notes of a CSV or Parquet table, before its cleaning."""
    cells = TableCells(table)
    is_summary = _find_headings(cells)
    if cells.rows > MIN_SAMPLES:
        rows = np.flatnonzero(~is_summary)
        subtotals = _find_subtotals(cells, rows) or _find_subtotals(cells, rows[::-1])
        is_summary[subtotals] = True
        _mark_footer(cells, is_summary)
        is_summary[_find_moved_totals(cells, ~is_summary)] = True
    if cells.rows - is_summary.sum() < 2:  # the cleaning explains what is wrong
        is_summary[:] = False
    guess = None if drops_doubtful else _find_guess(cells, is_summary)
    if guess is not None:
        is_summary[guess] = False
    rows = np.flatnonzero(is_summary)
    notes = [_describe(table, rows)] if rows.size else []
    if guess is not None:
        notes.append(
            f"warning: kept {table.locate(guess)}, which resembles a total or average "
            'of other rows; set problem.totals to "drop" if it is one, or to "keep"'
        )
    notes += _list_doubts(cells, is_summary)
    return SummaryRows(rows, tuple(notes), has_doubt=guess is not None)


def _find_guess(cells: TableCells, is_summary: Mask) -> int | None:
    """Return the only summary that looks like a sample, unless it is beyond doubt."""
    rows = np.flatnonzero(is_summary & (cells.blanks == 0) & cells.has_label)
    rows = rows[~_has_caption(cells, rows) & ~cells.has_stray_text[rows]]
    if len(rows) != 1:
        return None
    row = int(rows[0])
    if row > 0 and is_summary[row - 1 :].all():  # it continues a footer
        return None
    numbers = cells.read(rows)[0]
    sums, _, counts, *_ = cells.add_up(~is_summary).values[:, 0]
    if is_summary[row:].all() and (
        cells.scale.match(numbers, sums / counts).prod() < PLAIN_CHANCE
        or _is_bare_statistic(cells, row, ~is_summary, is_beside_summary=False)
    ):
        return None
    is_informative = ~np.isnan(numbers) & (numbers != 0)
    errors = (abs(numbers - sums) / abs(numbers))[is_informative]
    resolutions = (cells.scale.unit / 2 / abs(numbers))[is_informative]
    is_precise = errors <= MAX_TOTAL_ERROR
    precision = np.maximum(errors, resolutions)[is_precise].prod()
    is_total = 2 * is_precise.sum() >= len(errors) and precision < TOTAL_PRECISION
    return None if is_total else row


def _find_headings(cells: TableCells) -> Mask:
    """Return the rows with only a text, or with a caption in place of a number."""
    is_bare = cells.blanks == len(cells.table.features)
    has_one_feature = cells.blanks == len(cells.table.features) - 1
    is_stray = has_one_feature & cells.has_stray_text & ~cells.has_label
    # A row only looks empty if its text has made a long column unreadable.
    has_text = cells.has_label | bool(cells.table.origin.obstacles)
    is_heading: Mask = (is_bare & has_text & ~cells.has_known_label) | is_stray
    for row, caption in cells.table.origin.captions.items():
        if cells.has_stray_text[row] and not cells.has_identity(row):
            is_heading[row] |= column_kinds.is_plain_caption(caption)
    return is_heading


def _combine(
    cells: TableCells, rows: Rows, sums: Numbers, others: Numbers | float = np.inf
) -> Numbers:
    """Return the chance of each row; infinite unless it could be a summary.

    The arguments are the chances of its cells as sums, and as any other statistic.
    """
    chances = np.minimum(sums, others)
    fits = np.isfinite(chances)
    combined = np.where(fits, chances, 1.0).prod(axis=1)
    is_certain = np.minimum(sums, 1.0).prod(axis=1) < CERTAIN_CHANCE
    filled = np.count_nonzero(~np.isnan(cells.read(rows)), axis=1)
    is_explained = is_certain | (fits.any(axis=1) & (2 * fits.sum(axis=1) >= filled))
    is_label_fit = is_certain | ~cells.has_known_label[rows] | _has_caption(cells, rows)
    if cells.is_label_numeric:
        is_label_fit |= chances[:, 0] < LABEL_CHANCE
    return np.where(is_explained & is_label_fit, combined, np.inf)


def _has_caption(cells: TableCells, rows: Rows) -> Mask:
    captions = cells.table.origin.captions
    return np.array([row in captions for row in rows.tolist()], bool)


def _find_subtotals(
    cells: TableCells, rows: Rows, limit: float = SUBTOTAL_CHANCE
) -> list[int]:
    """Return the rows that summarize the group before them, in the given order.

    Small groups prove little, so their subtotals count only if they span the table.
    """
    subtotals: list[int] = []
    certain: list[int] = []
    start, longest, evidence = 0, 0, []
    while found := _find_next_subtotal(cells, rows[start:], subtotals, limit):
        length, chance = found
        end = start + length + 1
        while end < len(rows) and _looks_alike(cells, rows[end], rows[end - 1]):
            end += 1  # a further statistic, or the total of a higher level
        if chance < CERTAIN_CHANCE and length >= MIN_SAMPLES:
            certain.append(int(rows[start + length]))
        subtotals += rows[start + length : end].tolist()
        start, longest = end, max(longest, length)
        evidence.append(chance)
    reaches_end = len(rows) - start <= max(longest, FOOTER_ROWS // 3)
    is_captioned = _has_caption(cells, np.array(subtotals, np.intp)).all()
    # The best match may be the grand total, which says nothing about the others.
    chance = math.prod(sorted(evidence)[1:])
    spans_table = reaches_end and chance < (
        SPARSE_CHANCE if is_captioned else PLAIN_CHANCE
    )
    if min(limit, max(evidence, default=0)) > COMPLETE_CHANCE:
        # A coincidence may have split a group.
        strict = _find_subtotals(cells, rows, COMPLETE_CHANCE)
        if not spans_table or subtotals[-1] in strict:
            return strict
    return subtotals if spans_table else certain


def _looks_alike(cells: TableCells, rows: Rows | int, summary: int) -> Mask:
    """Return whether rows differ from a sample in the same way as a summary does."""
    rows = np.atleast_1d(rows)
    is_as_empty: Mask = cells.blanks[rows] >= cells.blanks[summary]
    if summary in cells.table.origin.captions:
        return is_as_empty & _has_caption(cells, rows)
    return is_as_empty & bool(cells.blanks[summary] > 1)


def _find_next_subtotal(
    cells: TableCells, rows: Rows, earlier: list[int], limit: float
) -> tuple[int, float] | None:
    """Return the position and chance of the first row that summarizes all before it."""
    for size in (2**5, 2**9, MAX_GROUP_ROWS):
        window = rows[:size]
        numbers = cells.read(window)
        totals = Totals.of_each(numbers).above()
        has_caption = _has_caption(cells, window)
        is_marked = has_caption | (cells.blanks[window] > 0)
        scale = cells.scale.between_neighbors(numbers)
        sums = scale.match_sums(numbers, totals)
        means = scale.match_means(numbers, totals)
        means[~is_marked] = np.inf  # a running mean is close to too many samples
        # Each row of the same appearance was an opportunity for a coincidence.
        opportunities = np.select(
            [has_caption, is_marked],
            [has_caption.cumsum(), is_marked.cumsum()],
            np.arange(len(window)),
        )
        combined = opportunities * _combine(cells, window, sums, means)
        is_subtotal = combined < limit
        is_subtotal[:2] = False
        if len(window) > 1 and _repeats(numbers[1], numbers[0]):
            is_expected = earlier and _looks_alike(cells, window[1], earlier[-1])[0]
            if is_expected or (has_caption[1] and not has_caption[0]):
                return 1, 1.0  # a group of one sample
        if is_subtotal.any():
            position = int(is_subtotal.argmax())
            return position, float(combined[position])
        if size >= len(rows):
            break
    return None


def _repeats(numbers: Numbers, previous: Numbers) -> bool:
    is_filled = ~np.isnan(numbers)
    return bool(is_filled.any() and np.all((numbers == previous)[is_filled]))


def _mark_footer(cells: TableCells, is_summary: Mask) -> None:
    """Mark the summaries and notes that no sample follows."""
    tail = np.arange(max(MIN_SAMPLES, cells.rows - FOOTER_ROWS), cells.rows)
    is_complete = (cells.blanks[tail] == 0) & ~_has_caption(cells, tail)
    complete_below = np.cumsum(is_complete[::-1])[::-1]
    footer: list[int] = []
    suspects: list[int] = []  # statistics that count only if a summary follows
    for row in tail[complete_below <= MAX_COMPLETE_ROWS].tolist():
        if is_summary[row]:
            continue
        is_sample = ~is_summary
        is_sample[row:] = is_sample[footer + suspects] = False
        has_begun = not is_sample[row - 1] and row - 1 not in suspects
        if _is_note(cells, row, has_begun=has_begun):
            footer.append(row)
        elif _is_summary(cells, row, is_sample, follows_summary=has_begun):
            footer += [*suspects, row]
            suspects.clear()
        elif _is_bare_statistic(cells, row, is_sample, is_beside_summary=True):
            suspects.append(row)
        elif cells.has_label[row]:
            footer.clear()
            suspects.clear()
    is_summary[footer] = True


def _is_sparse(cells: TableCells, row: int) -> bool:
    is_half_empty = 2 * cells.blanks[row] >= len(cells.table.features)
    return bool(is_half_empty) and not cells.has_identity(row)


def _is_note(cells: TableCells, row: int, *, has_begun: bool) -> bool:
    """Return whether a row is a remark, or a name with a value, below the table."""
    has_numbers = cells.has_measurement[row]
    if not cells.has_label[row]:
        return bool(cells.has_stray_text[row] or not has_numbers)
    if not cells.has_known_label[row]:
        return _is_sparse(cells, row) and not has_numbers
    caption = cells.table.origin.captions.get(row, "")
    is_announced = has_begun or column_kinds.is_plain_caption(caption)
    lacks_numbers = cells.measurements > 0 and not has_numbers
    return is_announced and lacks_numbers and _is_sparse(cells, row)


def _is_summary(
    cells: TableCells, row: int, is_sample: Mask, *, follows_summary: bool
) -> bool:
    """Return whether a row of the footer summarizes the samples above it."""
    rows, scale = np.array([row]), cells.scale
    numbers, totals = cells.read(rows), cells.add_up(is_sample)
    sums = np.minimum(
        scale.match_sums(numbers, totals), scale.match_sums(numbers, totals.halve())
    )
    chances = scale.match_means(numbers, totals)
    caption = cells.table.origin.captions.get(row, "")
    is_named = bool(caption) and not _is_category(cells.table, caption)
    is_sparse = _is_sparse(cells, row)
    is_all_explained = np.isfinite(np.minimum(sums, chances)).all()
    limit = COMPLETE_CHANCE if is_all_explained else PLAIN_CHANCE
    limit = SPARSE_CHANCE if is_sparse else limit
    if not is_named:
        is_aggregate = _combine(cells, rows, sums, chances)[0] < limit
        return bool(is_aggregate) or _is_bare_statistic(
            cells, row, is_sample, is_beside_summary=follows_summary
        )

    statistics = np.transpose([*map(_compute_statistics, cells.columns(is_sample))])
    if not statistics.size:
        return False
    low, high = statistics[:2]
    chances = np.minimum(chances, scale.match(numbers, statistics).min(axis=0))
    is_plain = column_kinds.is_plain_caption(caption)
    # A total need not fit: rows may have been added since, or counted twice.
    is_beyond = abs(numbers[0] - scale.median) > 2 * (high - low)
    if (is_plain or is_sparse) and 2 * is_beyond.sum() > np.isfinite(numbers).sum():
        return True
    chance = _combine(cells, rows, sums, chances)[0]
    return bool(chance < (CAPTIONED_CHANCE if is_plain else limit))


def _compute_statistics(column: Numbers) -> Numbers:
    """Return the minimum, maximum, median and both standard deviations of a column."""
    known = column[np.isfinite(column)]
    if not known.size:
        return np.full(STATISTICS, np.nan)
    deviation = known.std()
    corrected = deviation * np.sqrt(np.divide(known.size, known.size - 1))
    return np.array([known.min(), known.max(), np.median(known), deviation, corrected])


def _is_bare_statistic(
    cells: TableCells, row: int, is_sample: Mask, *, is_beside_summary: bool
) -> bool:
    """Return whether a row without a caption holds one statistic in all its numbers."""
    rows = np.array([row])
    numbers = cells.read(rows)
    is_empty = np.isnan(numbers[0])
    statistics = np.full((STATISTICS, len(is_empty)), np.nan)
    chances = np.full_like(statistics, np.inf)
    fits = np.ones(STATISTICS, bool)
    for index, column in enumerate(cells.columns(is_sample)):
        statistics[:, index] = _compute_statistics(column)
        chances = cells.scale.match(numbers, statistics)
        fits &= is_empty[index] | np.isfinite(chances[:, index])
        if not fits.any():  # a sample rarely gets past the first column
            return False
    # A series that levels off repeats its extremes, so no sample may equal the row.
    samples = cells.read(np.flatnonzero(is_sample))
    is_alike = np.isfinite(cells.scale.match(numbers, samples)) | is_empty
    if is_alike.all(axis=1).any():
        return False
    for matched in chances[fits]:
        if is_beside_summary and matched[~is_empty].prod() < COMPLETE_CHANCE:
            return True
        no_sums = np.full_like(numbers, np.inf)
        if _combine(cells, rows, no_sums, matched)[0] < PLAIN_CHANCE:
            return True
    return False


def _is_category(table: Table, caption: str) -> bool:
    """Return whether a caption repeats, as "Average" does between "Good" and "Poor"."""
    return sum(text == caption for text in table.origin.captions.values()) > 2


def _find_moved_totals(cells: TableCells, is_sample: Mask) -> Rows:
    """Return a total of all other rows that is at the top, or was sorted with them."""
    samples = np.flatnonzero(is_sample)
    rows = np.intersect1d([*samples[:1], *cells.find_largest(is_sample)], samples)
    if len(samples) <= MIN_SAMPLES:
        return rows[:0]
    numbers = cells.read(rows)
    others = cells.add_up(is_sample) - Totals.of_each(numbers)
    chances = _combine(cells, rows, cells.scale.match_sums(numbers, others))
    limits = np.where(_has_caption(cells, rows), PLAIN_CHANCE, CERTAIN_CHANCE)
    return rows[chances < limits]


def _describe(table: Table, rows: Rows) -> str:
    places = [_name_row(table, row) for row in rows[:MAX_LISTED_ROWS].tolist()]
    if len(rows) > MAX_LISTED_ROWS:
        places[-1] = f"... {_name_row(table, int(rows[-1]))}"
    count = len(rows)
    return (
        f"left out {count:,} {inflect('row', count)} of totals, averages or notes: "
        f"{', '.join(places)}"
    )


def _name_row(table: Table, row: int) -> str:
    caption = table.origin.captions.get(row)
    return f"{table.locate(row)} ({quote(caption)})" if caption else table.locate(row)


def _list_doubts(cells: TableCells, is_summary: Mask) -> list[str]:
    """Warn about the remaining captions, and about a last sample with few cells."""
    table = cells.table
    kept = {r: text for r, text in table.origin.captions.items() if not is_summary[r]}
    counts = Counter(kept.values())
    doubtful = [
        row
        for row, text in sorted(kept.items())
        if column_kinds.is_subtotal_caption(text)
        or (counts[text] == 1 and column_kinds.is_plain_caption(text))
    ]
    samples = np.flatnonzero(cells.has_label & ~is_summary)
    for last in samples[-1:].tolist():
        is_emptiest = np.all(cells.blanks[samples[:-1]] < cells.blanks[last])
        if is_emptiest and _is_sparse(cells, last) and last not in doubtful:
            doubtful.append(last)
    if not doubtful:
        return []
    others = f" and {len(doubtful) - 1:,} like it" if len(doubtful) > 1 else ""
    return [
        f"warning: kept {_name_row(table, doubtful[-1])}{others}, whose numbers do not "
        "summarize the other rows; delete any row that is not a sample"
    ]

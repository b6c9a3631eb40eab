"""Totals, subtotals and notes never become samples, and samples are never lost."""

import numpy as np
import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import data
from dsgd_bench.problems.datafiles import arrow
from dsgd_bench.problems.datafiles.settings import FileSettings

HEADER = ["listing", "area", "rooms", "district", "price"]


def make_samples():
    random = np.random.default_rng(0)
    districts = ["east"] * 20 + ["hill"] + ["north"] * 3 + ["west"] * 36
    samples = []
    for number, district in enumerate(districts):
        area, rooms = round(random.uniform(30, 220), 1), int(random.integers(1, 7))
        price = int(3000 * area + random.uniform(0, 2e5))
        samples.append([f"L-{number}", area, rooms, district, price])
    samples[7][1] = ""
    return samples


SAMPLES = make_samples()


def summarize(caption, statistic, rows=SAMPLES, columns=(1, 2, 4), digits=2):
    cells = [caption, "", "", "", ""]
    for k in columns:
        known = [row[k] for row in rows if row[k] != ""]
        cells[k] = round(float(statistic(known)), digits)
    return cells


def with_subtotals(*makers, is_above=False):
    rows = []
    for district in "east", "hill", "north", "west":
        group = [row for row in SAMPLES if row[3] == district]
        subtotals = [make(district, group) for make in makers]
        rows += subtotals + group if is_above else group + subtotals
    return rows


def named_sum(district, group):
    return summarize(f"{district} Total", sum, group)


def bare_sum(_, group):
    return summarize("", sum, group, columns=[4])


def keyed_sum(district, group):
    return [
        "Subtotal",
        *summarize("", sum, group)[1:3],
        district,
        bare_sum("", group)[4],
    ]


def named_mean(district, group):
    return summarize(f"{district} Average", np.mean, group)


@pytest.fixture
def large_file(monkeypatch):
    """Read in several blocks, and with too many distinct texts to keep."""
    monkeypatch.setattr(arrow, "BLOCK_CHARACTERS", 600)
    monkeypatch.setattr(arrow, "BLOCK_CHARACTERS_PER_COLUMN", 1)
    monkeypatch.setattr(arrow, "MAX_TEXTS", 30)


@pytest.fixture
def read(tmp_path):
    paths = (tmp_path / f"{number}.csv" for number in range(999))

    def read(rows, header=HEADER, **keys):
        path = next(paths)
        lines = [",".join(map(str, row)) + "\n" for row in [header, *rows]]
        path.write_text("".join(lines), encoding="utf-8")
        return data.load_file(path, np.dtype(float), FileSettings(**keys))

    return read


def assert_same_samples(found, expected):
    for name in "inputs", "labels", "held_inputs", "held_labels":
        np.testing.assert_array_equal(getattr(found, name), getattr(expected, name))


def count_samples(dataset):
    return len(dataset.inputs) + len(dataset.held_inputs)


def notes(dataset):
    return "\n".join(dataset.reading.assumptions)


SOURCE = ["Source: land registry", "", "", "", ""]
FOOTERS = {
    "label's total": [summarize("Total", sum, columns=[4])],
    "no caption": [summarize("", sum, columns=[4])],
    "unknown caption": [summarize("Yhteensä", sum)],
    "caption in a numeric column": [["", "", "Total:", "", bare_sum("", SAMPLES)[4]]],
    "caption as a category": [["", "", "", "Total", bare_sum("", SAMPLES)[4]]],
    "rounded": [summarize("", sum, columns=[4], digits=-5)],
    "outdated": [summarize("Total", sum, SAMPLES[:40])],
    "in millions": [["Total (millions)", "", "", "", 29.5]],
    "average": [summarize("Average", np.mean)],
    "bare average": [summarize("", np.mean, columns=[4], digits=0)],
    "count": [summarize("n", len)],
    "bare count": [summarize("", len, columns=[4])],
    "mixed": [[60, *summarize("", np.mean)[1:4], bare_sum("", SAMPLES)[4]]],
    "statistics": [
        summarize(name, statistic)
        for name, statistic in {"Min": min, "Max": max, "Median": np.median}.items()
    ],
    "several": [[], summarize("", sum), summarize("", np.mean), [], SOURCE],
    "note above the total": [SOURCE, summarize("", sum, columns=[4])],
    "named values": [SOURCE, ["Tax rate", "", "", "", 0.19], ["Year:", "", "", "", 24]],
    "short notes": [[], ["Source: registry", " 2020"], ["All prices in euros"]],
    "total and short note": [summarize("Sum", sum), ["====="], ["* provisional"]],
}
GROUPED = {
    "named": [*with_subtotals(named_sum), summarize("Grand Total", sum)],
    "bare": [*with_subtotals(bare_sum), bare_sum("", SAMPLES), SOURCE],
    "with keys": with_subtotals(keyed_sum),
    "averages": with_subtotals(named_mean),
    "two statistics": with_subtotals(named_sum, named_mean),
    "above their groups": with_subtotals(named_sum, is_above=True),
    "with headings": with_subtotals(bare_sum, lambda *_: ["", "next", "", "", ""]),
    "total on top": [summarize("All", sum), *SAMPLES],
    "total sorted in": [*SAMPLES[:30], summarize("", sum), *SAMPLES[30:]],
    "samples appended": [*SAMPLES[:45], bare_sum("", SAMPLES[:45]), *SAMPLES[45:]],
}
TABLES = {name: SAMPLES + footer for name, footer in FOOTERS.items()} | GROUPED


@pytest.mark.parametrize("name", TABLES)
def test_a_table_is_read_as_without_its_summaries(read, name):
    dataset = read(TABLES[name])
    assert_same_samples(dataset, read(SAMPLES))
    assert "notes" in notes(dataset)


@pytest.mark.parametrize("name", ["named", "with headings", "total and short note"])
def test_so_is_a_large_table(large_file, read, name):
    assert_same_samples(read(TABLES[name]), read(SAMPLES))


def test_the_rows_are_named_and_the_trials_get_new_ids(read):
    dataset = read([*SAMPLES, [], summarize("Total", sum)], drop=("listing",))
    assert '1 row of totals, averages or notes: row 63 ("Total")' in notes(dataset)
    assert (dataset.reading.revision, read(SAMPLES).reading.revision) == (3, 0)


def test_a_caption_leaves_row_numbers_and_dates_recognizable(large_file, read):
    rows = [[k + 1, *row[1:]] for k, row in enumerate(SAMPLES)]
    assert_same_samples(read([*rows, summarize("Total", sum)]), read(rows))
    rows = [[f"2024-05-0{1 + k % 3}", *row[1:]] for k, row in enumerate(SAMPLES)]
    assert_same_samples(read([*rows, SOURCE]), read(rows))


@pytest.mark.parametrize("last", [SOURCE, summarize("Total", sum)], ids=["note", "sum"])
def test_a_footer_is_no_class(read, last):
    rows = [[row[3], *row[1:3], "x", row[4]] for row in SAMPLES]
    assert read([*rows, last], label="listing").classes == 4


def test_the_share_of_a_class_is_no_regression_target(read):
    rows = [[*row[:4], int(k % 4 == 0)] for k, row in enumerate(SAMPLES)]
    assert_same_samples(read([*rows, ["", "", "", "", 0.25]]), read(rows))


def test_subtotals_are_found_in_a_complete_table_of_numbers(read):
    def select(rows):
        return [[row[2], row[4]] for row in rows]

    groups = [SAMPLES[start : start + 12] for start in range(0, 60, 12)]
    rows = [row for group in groups for row in (*group, summarize("", sum, group))]
    header = ["rooms", "price"]
    assert_same_samples(read(select(rows), header), read(select(SAMPLES), header))


@pytest.mark.slow
@pytest.mark.parametrize("has_classes", [False, True])
@pytest.mark.parametrize(
    "names",
    [
        "sum mean median",
        "mean std",
        "mean min max",
        "min max mean",
        "max min sum",
        "sum mean median min max std",
    ],
)
def test_statistics_without_captions_are_left_out(read, names, has_classes):
    samples = np.random.default_rng(0).uniform(10, 90, (80, 5)).round(2)
    if has_classes:
        samples[:, -1] = samples[:, -1] > 50
    footer = [getattr(np, name)(samples, axis=0).round(2) for name in names.split()]
    assert_same_samples(read([*samples, *footer]), read(samples))


@pytest.mark.parametrize("statistic", [np.min, np.max, np.median, np.std])
def test_one_statistic_without_a_caption_is_left_out(read, statistic):
    samples = np.random.default_rng(0).uniform(10, 90, (80, 5)).round(2)
    found = read([*samples, statistic(samples, axis=0).round(2)])
    assert_same_samples(found, read(samples))
    assert "left out 1 row of totals" in notes(found)


def test_a_series_that_levels_off_keeps_its_last_rows(read):
    rising = np.random.default_rng(0).uniform(1, 9, (80, 5)).cumsum(axis=0).round(2)
    assert count_samples(read([*rising, rising[-1], rising[-1]])) == 82


def test_a_parquet_file_loses_its_total_too(read, tmp_path):
    import pyarrow as pa
    from pyarrow import parquet

    rows = [[cell or None for cell in row] for row in TABLES["named"]]
    columns = dict(zip(HEADER, map(list, zip(*rows, strict=True)), strict=True))
    parquet.write_table(pa.table(columns), tmp_path / "t.parquet")
    found = data.load_file(tmp_path / "t.parquet", np.dtype(float), FileSettings())
    assert_same_samples(found, read(SAMPLES))


MEANS = summarize("", np.mean, digits=6)
LAST_SAMPLES = {
    "only a label": ["", "", "", "", 431_250],
    "an identifier": ["L-60", "", "", "", 612_345],
    "a category and a typical label": ["", "", "", "west", round(MEANS[4], -3)],
    "the highest label": ["L-60", "", 6, "", 2_500_000],
    "filled with means": ["L-60", *MEANS[1:3], "west", 500_123],
    "a caption in its name": ["Total Recall", "", "", "", 388_000],
}


@pytest.mark.parametrize("name", LAST_SAMPLES)
def test_an_unusual_sample_is_kept(read, name):
    dataset = read([*SAMPLES, LAST_SAMPLES[name]])
    assert (count_samples(dataset), dataset.reading.revision) == (61, 0)
    is_anonymous = name in ("only a label", "a caption in its name")
    assert ("kept row 62" in notes(dataset)) == is_anonymous


@pytest.mark.parametrize("seed", range(4))
def test_a_time_series_with_gaps_has_no_subtotals(read, seed):
    random = np.random.default_rng(seed)
    walks = 20 + random.normal(0, 0.03, (200, 2)).cumsum(axis=0)
    ascending = np.sort(random.exponential(9, 200))
    values = np.column_stack([walks, ascending]).round(2)
    values[random.random(200) < 0.4, 0] = np.nan
    dataset = read([*values, np.nansum(values, axis=0)], ["a", "b", "y"])
    assert count_samples(dataset) == 200


def test_a_caption_without_evidence_gets_a_warning(read):
    dataset = read([*SAMPLES, ["Total", 88.5, 2, "west", 402_000]])
    assert count_samples(dataset) == 61
    assert 'kept row 62 ("Total"), whose numbers' in notes(dataset)


def test_a_category_may_be_called_average(read):
    grades = ["Good", "Max", "Average"]
    rows = [[*row[:3], grades[k % 3], row[4]] for k, row in enumerate(SAMPLES)]
    dataset = read(rows)
    assert count_samples(dataset) == 60
    assert "summar" not in notes(dataset)


@pytest.mark.parametrize(
    "rows",
    [
        [*SAMPLES, ["L-60", 55.5]],
        [*SAMPLES[:50], ["Source: registry"], *SAMPLES[50:]],
        [*SAMPLES[:5], ["Source: registry"], *SAMPLES[5:]],
    ],
    ids=["truncated", "late", "early"],
)
def test_a_short_row_that_may_be_a_sample_is_an_error(large_file, read, rows):
    with pytest.raises(ConfigError, match="but 5 columns"):
        read(rows)


def make_counts():
    """Return small counts, and a row that is within 2 of their sums."""
    counts = np.random.default_rng(1).integers(1, 9, (30, 2)).tolist()
    rows = [[a, b, a + b + 0.0] for a, b in counts]
    sums = np.sum(rows, axis=0)
    return rows, [int(sums[0]) + 2, int(sums[1]) - 1, sums[2] + 1], sums.tolist()


@pytest.mark.parametrize("place", [0, 12, 30])
def test_a_row_that_only_resembles_a_total_is_the_users_decision(read, place):
    rows, similar, total = make_counts()
    keys = {"header": ["sober", "drinks", "all"], "task": "regression"}
    with_similar = [*rows[:place], similar, *rows[place:]]
    kept = read(with_similar, **keys)
    assert count_samples(kept) == 31
    assert "resembles a total" in notes(kept)
    assert count_samples(read(with_similar, totals="drop", **keys)) == 30

    with_total = [*rows[:place], total, *rows[place:]]
    assert count_samples(read(with_total, **keys)) == 30
    kept = read(with_total, totals="keep", **keys)
    assert (count_samples(kept), "total" in notes(kept)) == (31, False)

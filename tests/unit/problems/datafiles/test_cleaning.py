"""Tables as they are published: missing cells, identifiers, dates and obstacles."""

from datetime import date, timedelta

import numpy as np
import pytest

from dsgd_bench.config import read_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import data
from dsgd_bench.problems.datafiles import arrow
from dsgd_bench.problems.datafiles.settings import FileSettings

ROWS = range(60)
X = [k + 0.5 for k in ROWS]
GAPS = [x if k % 4 else "" for k, x in enumerate(X)]
Y = ["ab"[k % 2] for k in ROWS]
DAYS = [date(2020, 1, 1) + timedelta(k) for k in ROWS]


def load(path, **keys):
    return data.load_file(
        path, np.dtype(float), FileSettings(**{"scaling": "none"} | keys)
    )


@pytest.fixture(params=["small", "large"])
def read(request, tmp_path, monkeypatch):
    """Return a reader of columns; a large file has several blocks and many texts."""
    if request.param == "large":
        monkeypatch.setattr(arrow, "BLOCK_CHARACTERS", 600)
        monkeypatch.setattr(arrow, "BLOCK_CHARACTERS_PER_COLUMN", 1)
        monkeypatch.setattr(arrow, "MAX_TEXTS", 30)
    paths = (tmp_path / f"{number}.csv" for number in range(9))

    def read(columns, **keys):
        rows, path = [columns, *zip(*columns.values(), strict=True)], next(paths)
        path.write_text("".join(";".join(map(str, row)) + "\n" for row in rows))
        return load(path, **keys)

    return read


def features(dataset):
    return dataset.preprocessing["feature_names"].tolist()


def all_inputs(dataset):
    return np.concatenate([dataset.inputs, dataset.held_inputs])


def notes(dataset):
    return "\n".join(dataset.reading.assumptions)


@pytest.mark.parametrize("gap", ["", "NA", "nan", "?", ".", "..", "--", "\\N"])
@pytest.mark.parametrize("mark", ".,")
def test_a_missing_number_is_the_mean_of_the_training_rows(read, gap, mark):
    cells = [str(x).replace(".", mark) or gap for x in GAPS]
    dataset = read({"key": range(100, 160), "x": cells, "y": Y})
    mean = np.mean([key - 99.5 for key in dataset.inputs[:, 0] if key % 4])
    key, x = all_inputs(dataset).T
    np.testing.assert_allclose(x, np.where(key % 4, key - 99.5, mean))
    assert 'missing numbers in "x"' in notes(dataset)


def test_a_gap_is_no_evidence_of_the_decimal_mark(read):
    with pytest.raises(ConfigError, match="ambiguous"):
        read({"x": ["", "1.250", "980"] * 20, "y": Y})


@pytest.mark.parametrize("levels", [["", "east", "west"], ["1", "2", "3+"]])
def test_missing_text_and_open_levels_are_categories(read, levels):
    dataset = read({"c": levels * 20, "y": Y})
    assert features(dataset) == [f"c={level}" for level in levels]
    assert '"c"' in notes(dataset)


@pytest.mark.parametrize(("labels", "gap"), [(X, "NA"), (X, ""), (Y, "")])
def test_unlabeled_rows_are_left_out(read, labels, gap):
    dataset = read({"x": X, "y": [y if k % 5 else gap for k, y in enumerate(labels)]})
    assert sorted(all_inputs(dataset)[:, 0]) == [X[k] for k in ROWS if k % 5]
    rows = dataset.inputs[:, 0].astype(int)
    np.testing.assert_equal(dataset.labels, rows + 0.5 if labels is X else rows % 2)
    assert "12 rows without a label" in notes(dataset)


@pytest.mark.parametrize(
    ("cells", "reason"),
    [
        ([f"P-{k:04}" for k in ROWS], "identifiers"),
        ([f"{chr(65 + k // 3)} {k}" if k % 3 == 0 else k for k in ROWS], "identifiers"),
        (["" if k % 2 else f"C{k}" for k in ROWS], "identifiers"),
        ([""] * 60, "empty"),
        *(
            ([day.strftime(form) for day in DAYS], "dates")
            for form in ("%F", "%d.%m.%Y", "%m/%d/%y %H:%M", "%b %d %Y", "%FT%TZ")
        ),
    ],
)
def test_unusable_columns_are_left_out(read, cells, reason):
    dataset = read({"x": X, "c": cells, "y": Y})
    assert features(dataset) == ["x"]
    assert f'left out "c" ({reason}' in notes(dataset)


@pytest.mark.parametrize(("x", "revision"), [(X, 5), (GAPS, 0)])
def test_row_numbers_identifiers_and_dates_are_always_left_out(read, x, revision):
    table = {"n": ROWS, "user_id": range(0, 420, 7), "day": DAYS[:3] * 20}
    table |= {"note": ["--"] * 60, "x": x, "y": ["+", "-", "NA"] * 20}
    cleaned = read(table)
    assert (features(cleaned), cleaned.classes) == (["note=--", "x"], 2)
    assert 'left out "n", "user_id" (identifiers)' in notes(cleaned)
    assert cleaned.reading.revision == revision
    declared = read(table, categorical=("day", "y"))
    assert (len(features(declared)), declared.classes) == (5, 3)


@pytest.mark.parametrize(
    "last", [DAYS, ROWS, [""] * 60, [""] * 58 + Y[:2], [*X[1:], "2 kg"]]
)
def test_an_unusable_label_is_neither_moved_nor_offered_for_dropping(read, last):
    with pytest.raises(ConfigError, match=r'"last".*problem\.label') as caught:
        read({"x": GAPS, "y": Y, "last": last})
    assert "problem.drop" not in str(caught.value)


def test_dropping_the_last_column_calls_for_a_label(read):
    table, drop = {"x": X, "y": Y, "last": Y}, ("last",)
    with pytest.raises(ConfigError, match="name the label"):
        read(table, drop=drop)
    assert features(read(table, drop=drop, label="y")) == ["x"]


def test_one_message_lists_every_obstacle(read):
    table = {"a": [f"{x} kg" for x in X], "b": [f"{k}%" for k in ROWS], "x": GAPS}
    with pytest.raises(ConfigError, match=r'needs 4 changes.*"y".*"a".*"b".*"c"'):
        read(table | {"c": [*X[1:], "#DIV/0!"], "y": ["same"] * 60})


def test_a_total_row_is_found_despite_gaps(read):
    total = sum(filter(None, GAPS))
    dataset = read({"x": [*GAPS, total], "y": [*X, sum(X)]})
    assert len(all_inputs(dataset)) == 60
    assert "of totals, averages or notes: row 62" in notes(dataset)


@pytest.mark.parametrize("variant", ["East", "east.", "\uff45ast"])
def test_two_spellings_of_a_category_get_a_warning(read, variant):
    table = {"c": [variant, "west", *["east", "west"] * 29], "y": Y}
    assert f"{variant!r} and 'east' are separate" in notes(read(table))
    assert "separate" not in notes(read(table, categorical=("c",)))


def test_a_code_for_missing_values_gets_a_warning(read):
    coded = [x or -200 for x in GAPS]
    dataset = read({"a": coded, "b": [-200, -200, *range(-190, -132)], "y": coded})
    assert '-200 is read as a number in "a", "y";' in notes(dataset)


@pytest.mark.slow
def test_parquet_nulls_and_dates_are_read_like_those_of_a_csv_file(read, tmp_path):
    import pyarrow as pa
    from pyarrow import parquet

    table = {"day": DAYS, "x": GAPS, "n": [4, 9, ""] * 20, "c": ["u", "", "v"] * 20}
    table |= {"code": [7, "", 8] * 20, "void": [""] * 60, "y": ["", *Y[1:]]}
    with_nulls = {name: [x or None for x in cells] for name, cells in table.items()}
    parquet.write_table(pa.table(with_nulls), tmp_path / "t.parquet", row_group_size=2)
    binary = load(tmp_path / "t.parquet", categorical=("code",))
    text = read(table, categorical=("code",))
    assert features(binary) == features(text)
    np.testing.assert_array_equal(binary.inputs, text.inputs)
    np.testing.assert_array_equal(binary.labels, text.labels)


@pytest.mark.parametrize(("kind", "scaling"), [("mlp", "trimmed"), ("softmax", "auto")])
def test_the_sweep_trims_the_table_of_an_mlp(tmp_path, kind, scaling):
    path = tmp_path / "table.csv"
    path.write_text("".join(f"{x},{y}\n" for x, y in zip(X, Y, strict=True)))
    tables = {
        "problem": {"kind": kind, "file": str(path), "batch": 2},
        "study": {"ranks": 2, "reference_ranks": 2},
        "tune": {"reuse": "sweep-2", "pilot": True},
        "algorithm": {"kind": "allreduce"},
    }
    problem = read_study(tables).trials[0].problem
    assert problem.settings["scaling"] == scaling

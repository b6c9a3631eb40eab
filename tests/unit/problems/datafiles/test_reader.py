"""Data files: formats, the forms in which people save them, encoding and errors."""

import bz2
import gzip
import io
import lzma
import sys
from pathlib import Path

import numpy as np
import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import data, datafiles, formats, libsvm_lines
from dsgd_bench.problems.datafiles import table
from dsgd_bench.problems.datafiles.settings import FileSettings

FLOAT = np.dtype(float)
X = np.array([[0.25 * k - 1, 1000.5 * k * k] for k in range(24)])
SPECIES = ["iris", "none", "rosé"]
CODES = np.arange(24) // 8  # sorted by label
Y = np.array(SPECIES)[CODES]
BODY = "".join(f"{a},{b},{y}\n" for (a, b), y in zip(X, Y, strict=True))
CSV = "a,b,kind\n" + BODY
LINES = CSV.splitlines()


@pytest.fixture
def load(tmp_path):
    paths = (tmp_path / f"data{number}" for number in range(100))

    def load(content, **settings):
        path = next(paths)
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        return data.load_file(path, FLOAT, FileSettings(**settings))

    return load


def saved(save, *arrays, **named):
    buffer = io.BytesIO()
    save(buffer, *arrays, **named)
    return buffer.getvalue()


def parquet(index=None, **columns):
    import pandas as pd

    return pd.DataFrame(columns, index=index).to_parquet()


def labeled(labels):
    return "a,y\n" + "".join(f"{k},{label}\n" for k, label in enumerate(labels))


def assert_is_the_sample(dataset):
    record = dataset.preprocessing
    inputs = np.concatenate([dataset.inputs, dataset.held_inputs])
    labels = np.concatenate([dataset.labels, dataset.held_labels])
    rows = inputs * record["feature_scale"] + record["feature_mean"]
    order = rows[:, 0].argsort()
    np.testing.assert_allclose(rows[order], X, atol=1e-9)
    assert record["class_names"][labels[order]].tolist() == Y.tolist()


FORMS = {
    "plain": CSV,
    "tabs": CSV.replace(",", "\t"),
    "spaces": CSV.replace(",", "   "),
    "padded": CSV.replace(",", " , "),
    "no header": BODY,
    "commented header": "# " + CSV,
    "BOM and CRLF": "\ufeff" + CSV.replace("\n", "\r\n"),
    "decimal commas": CSV.replace(",", ";").replace(".", ","),
    "decimal commas, no header": BODY.replace(",", ";").replace(".", ","),
    "quotes": "".join('"' + line.replace(",", '","') + '"\n' for line in LINES),
    "blank lines": CSV.replace("\n", "\n\n", 3) + ",,\n \n\n",
    "title and comments": f"Flowers, 2024,\n\n{CSV}# the end\n".replace(", 2024", ","),
    "trailing separators": CSV.replace("\n", ",\n"),
    "pandas index": "".join(f"{k or ''},{line}\n" for k, line in enumerate(LINES)),
    "pandas names": "0,1,2\n" + BODY,
    "R row names": "".join(f'"{k}",' * (k > 0) + f"{x}\n" for k, x in enumerate(LINES)),
    "concatenated": "\n".join([*LINES[:9], LINES[0], *LINES[9:]]),
    "gzip": gzip.compress(CSV.encode()),
    "bzip2": bz2.compress(CSV.encode()),
    "xz": lzma.compress(CSV.encode()),
    "npz": saved(np.savez, x=X, y=Y),
    "npz, other names": saved(np.savez_compressed, Features=X, labels=Y[:, None]),
    "npz, unnamed": saved(np.savez, X, Y),
    "structured npy": saved(np.save, np.rec.fromarrays([*X.T, Y])),
}


@pytest.mark.parametrize("form", FORMS)
def test_every_form_gives_the_same_samples(load, form):
    dataset = load(FORMS[form])
    assert_is_the_sample(dataset)
    assert dataset.reading.revision == 0


@pytest.mark.slow
def test_parquet_is_read_without_its_index(load):
    assert_is_the_sample(load(parquet(CODES * 7, a=X[:, 0], b=X[:, 1], kind=Y)))
    import pandas as pd

    unused = pd.Categorical(Y, ["unused", *SPECIES])
    assert_is_the_sample(load(parquet(a=X[:, 0], b=X[:, 1], kind=unused)))
    with pytest.raises(ConfigError, match=r'type "list.* column "a".*problem\.drop'):
        load(parquet(a=[[1], [2]], y=[0, 1]))
    with pytest.raises(ConfigError, match="cannot be read"):
        load(parquet(a=[1, 2], y=[0, 1])[:-20])


@pytest.mark.parametrize(
    "encoding", ["PLAIN", "DELTA_BYTE_ARRAY", "DELTA_LENGTH_BYTE_ARRAY"]
)
def test_parquet_text_in_any_encoding_beside_a_leftover_index(load, encoding):
    import pyarrow as pa
    from pyarrow import parquet

    columns = {"a": X[:, 0], "b": X[:, 1], "kind": Y, "__index_level_0__": CODES * 7}
    options = {"use_dictionary": False, "column_encoding": {"kind": encoding}}
    buffer = io.BytesIO()
    parquet.write_table(pa.table(columns), buffer, row_group_size=5, **options)
    assert_is_the_sample(load(buffer.getvalue()))


@pytest.mark.slow
@pytest.mark.parametrize("kind", [int, float, str])
@pytest.mark.parametrize("writer", ["pandas", "arrow"])
def test_a_declared_categorical_is_not_a_number(load, kind, writer):
    import pandas as pd
    import pyarrow as pa
    from pyarrow.parquet import write_table

    columns = {
        "store": [kind((101, 205, 990)[k % 3]) for k in range(75)],
        "y": [kind(7 * (k % 25)) for k in range(75)],
    }
    if writer == "pandas":
        content = parquet(**{k: pd.Categorical(v) for k, v in columns.items()})
    else:
        arrays = {k: pa.array(v).dictionary_encode() for k, v in columns.items()}
        content = saved(lambda file: write_table(pa.table(arrays), file))
    dataset = load(content)
    names = dataset.preprocessing["feature_names"].tolist()
    assert names == ["store=101", "store=205", "store=990"]
    assert dataset.classes == 25
    assert load(content, task="regression").regression


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
@pytest.mark.parametrize(
    ("encoding", "word", "fault"),
    [
        ("cp1250", "średni", "is not UTF-8 at line 3"),
        ("cp1251", "низкий", "is not UTF-8 at line 3"),
        ("shift_jis", "表示", "is not UTF-8 at line 3"),
        ("utf-16", "low", "is not UTF-8 at line 1"),
        ("utf-16-le", "low", "has a NUL character at line 1"),
        ("utf-16-be", "low", "has a NUL character at line 1"),
    ],
)
def test_another_encoding_must_be_named(load, pack, encoding, word, fault):
    content = pack(labeled(["a", word] * 5).encode(encoding))
    with pytest.raises(ConfigError, match=rf"{fault}: .* set problem\.encoding"):
        load(content)
    record = load(content, encoding=encoding).preprocessing
    assert record["class_names"].tolist() == ["a", word]


@pytest.mark.parametrize(
    ("content", "encoding", "message"),
    [
        (CSV, "ansi-1252", 'unknown encoding "ansi-1252"'),
        (CSV, "base64", "unknown encoding"),
        (CSV, "", "unknown encoding"),
        (CSV, "ascii", "is not ASCII at line 18: correct "),
        (CSV.encode("utf-16-le"), "utf-16", "is not UTF-16 at line 1"),
        (CSV.encode() + b"\xc3", "utf-8", "is not UTF-8 at line 26"),
        ("0 1:1\n1 1:2\n".encode("utf-16"), "utf-16", "is not a CSV file"),
    ],
    ids=range(7),
)
def test_a_wrong_encoding_is_rejected(load, content, encoding, message):
    with pytest.raises(ConfigError, match=rf"{message}.*problem\.encoding"):
        load(content, encoding=encoding)


def test_a_matrix_is_a_table_without_a_header(load):
    matrix = saved(np.save, np.column_stack([CODES, X]))
    record = load(gzip.compress(matrix), label="column1").preprocessing
    assert record["feature_names"].tolist() == ["column2", "column3"]
    assert record["class_names"].tolist() == ["0", "1", "2"]


def test_a_provided_test_split_is_held_out(load):
    one_hot = np.eye(3)[CODES]
    arrays = {"x_train": X, "y_train": one_hot, "X_test": X[:5], "test_y": one_hot[:5]}
    dataset = load(saved(np.savez, **arrays), scaling="none")
    np.testing.assert_array_equal(dataset.inputs, X)
    np.testing.assert_array_equal(dataset.labels, CODES)
    np.testing.assert_array_equal(dataset.held_inputs, X[:5])


def test_statistics_come_from_the_training_split(load):
    constant = np.column_stack([X, np.full(24, 0.1)])
    arrays = {"x": constant, "y": Y, "x_val": constant + 1e6, "y_val": Y}
    inputs = load(saved(np.savez, **arrays)).inputs
    np.testing.assert_allclose(inputs.mean(axis=0), 0, atol=1e-12)
    np.testing.assert_allclose(inputs.std(axis=0), [1, 1, 0])


def test_the_pixels_of_images_share_one_scale(load):
    images = np.arange(24 * 4, dtype=np.uint8).reshape(24, 2, 2)
    dataset = load(saved(np.savez, x=images, y=CODES))
    assert len(set(dataset.preprocessing["feature_mean"])) == 1
    assert dataset.inputs.std() == pytest.approx(1)


def test_a_sorted_file_is_split_at_random(load):
    dataset = load(labeled(["a"] * 60 + ["b"] * 60))
    assert (len(dataset.held_labels), set(dataset.held_labels)) == (20, {0, 1})


def test_columns_are_selected_and_text_is_one_hot_encoded(load):
    rows = "".join(f"u{k},{k % 2},{'rgb'[k % 3]},{k + 6}\n" for k in range(30))
    dataset = load("id,y,color,n\n" + rows, label="y", drop=("id",), scaling="none")
    names = dataset.preprocessing["feature_names"].tolist()
    assert names == ["color=b", "color=g", "color=r", "n"]
    n = dataset.inputs[:, 3].astype(int)
    np.testing.assert_array_equal(dataset.inputs[:, :3], np.eye(3)[2 - n % 3])
    np.testing.assert_array_equal(dataset.labels, n % 2)


@pytest.mark.parametrize(
    ("labels", "task", "classes"),
    [
        (["001", "01", "1", "NA"], "auto", ["001", "01", "1"]),
        (["10", "9.0", "-1", "9"], "auto", ["-1", "9", "10"]),
        (["a", "A", "b\xa0c", "b c"], "auto", ["A", "a", "b c"]),
        (["yes", "None"], "auto", ["None", "yes"]),
        ([*range(30)] * 2, "auto", [str(k) for k in range(30)]),
        (["1", "2", "other"], "classification", ["1", "2", "other"]),
        (["0.5", "1.5"], "classification", ["0.5", "1.5"]),
        (["0.5", "1.5", "2"], "auto", []),
        (range(100, 200), "auto", []),
        ([0, 1, 2], "regression", []),
    ],
)
def test_the_task_follows_from_the_labels(load, labels, task, classes):
    dataset = load(labeled(labels), task=task)
    assert list(dataset.preprocessing.get("class_names", [])) == classes
    assert (dataset.regression, dataset.classes) == (not classes, len(classes) or 1)


def test_regression_targets_can_be_restored(load):
    dataset = load(labeled(1e6 + 0.5 * np.arange(30)))
    record = dataset.preprocessing
    a = dataset.inputs[:, 0] * record["feature_scale"] + record["feature_mean"]
    targets = dataset.labels * record["target_scale"] + record["target_mean"]
    np.testing.assert_allclose(targets, 1e6 + 0.5 * a, rtol=1e-12)
    assert dataset.labels.std() == pytest.approx(1)


@pytest.mark.slow
def test_libsvm_is_recognized_and_not_scaled(load):
    text = "# a, b\n0\n" + "".join(f"{k % 2} 1:{k}\n" for k in range(1, 12))
    dataset = load(text)
    assert sorted([*dataset.inputs[:, 0], *dataset.held_inputs[:, 0]]) == [*range(12)]
    assert load(text, scaling="standard").inputs.std() == pytest.approx(1)
    assert load(text + "0.5 1:1\n").regression


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (CSV + "1,1,\n# c\n1,x,iris\n", '"x" at row 28 in column "b"'),
        (CSV + "1,2 kg,iris\n", '"2 kg" at row 26 in column "b", which is not a'),
        ("a,y\n5%,0\n6%,1\n", '"5%" at row 2 in column "a"'),
        (CSV + "inf,1,iris\n", 'at row 26 in column "a", which is not finite'),
        (CSV + "1e300,1,iris\n" * 9, 'column "a", too large'),
        (CSV + "1,1,Iris.\n", 'row 26 .* resembles the class "iris"'),
        (CSV + "1,1,#N/A\n", "row 26 .* spreadsheet error"),
        ("a;y\n1,234;0\n345;1\n", "row 2 .* ambiguous"),
        (CSV + "1,2\n", "2 cells at row 26 .* but 3 columns"),
        ("a,y\n" + BODY, "3 cells at row 2 .* but 2 columns"),
        (CSV + '1,2,"iris\n3,4,iris\n', "quote at row 26 that is never closed"),
        ("a,b,kind\n", "no rows below its header"),
        ("a,y\n1,0\n", "fewer than two samples"),
        (labeled(["x"] * 5), 'only one class, "x"'),
        (labeled([0.5] * 5), "same target in every row"),
        (labeled([f"t{k % 2000}" for k in range(6000)]), r"2000 distinct.*\.label"),
        ("id,y\n" + "".join(f"u{k},{k % 2}\n" for k in range(30)), r'"id".*\.drop'),
        (saved(np.savez, x=X.astype(object), y=Y), "pickled .* never loaded"),
        (saved(np.savez, p=X, q=Y), 'the arrays "p", "q"'),
        (saved(np.savez, x=X, y=Y[1:]), r"shapes \(24, 2\) in x and \(23,\) in y"),
        (saved(np.savez, x=[[1, 2], [3, np.nan]], y=[0, 1]), r'index 1 .* "x\[1\]"'),
        (saved(np.savez, x=X, y=Y)[:-30], "is damaged"),
        (saved(np.save, X)[:-30], "is damaged"),
        (saved(np.save, CODES), r"one array of shape \(24,\)"),
    ],
    ids=lambda value: value if len(value) < 60 and isinstance(value, str) else "",
)
def test_a_fault_is_reported_in_one_line(load, content, message):
    with pytest.raises(ConfigError, match=rf"data0 .*{message}") as caught:
        load(content)
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize("name", ["a.csv", "a.npz", "a.parquet"])
def test_an_empty_file_is_rejected(tmp_path: Path, name):
    (tmp_path / name).touch()
    with pytest.raises(ConfigError, match=f"{name} is empty"):
        data.load_file(tmp_path / name, FLOAT)


def test_settings_must_apply(load):
    with pytest.raises(ConfigError, match=r'no column "c": .*label .* "b", "kind"'):
        load(CSV, label="c")
    with pytest.raises(ConfigError, match='did you mean "kind"'):
        load(CSV, label="knid")
    with pytest.raises(ConfigError, match="no named columns"):
        load(FORMS["npz"], drop=("a",))
    with pytest.raises(ConfigError, match="apply only to a file"):
        data.load(
            "digits",
            data.GeneratedSize(),
            seed=0,
            dtype=FLOAT,
            settings=FileSettings("a"),
        )


def test_size_limits_apply_after_decompression(load, monkeypatch):
    monkeypatch.setattr(table, "MAX_FILE_BYTES", 2000)
    zeros = saved(np.savez_compressed, x=np.zeros((999, 9)), y=np.zeros(999))
    for content in gzip.compress((CSV + BODY * 9).encode()), zeros:
        with pytest.raises(ConfigError, match="more than 2000 bytes when unpacked"):
            load(content)
    monkeypatch.setattr(formats, "MAX_DENSE_BYTES", 100)
    with pytest.raises(ConfigError, match="24 samples of 2 features"):
        load(CSV)


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["MAX_LINE_BYTES", "MAX_FILE_BYTES"])
def test_size_limits_apply_to_libsvm(load, monkeypatch, limit):
    monkeypatch.setattr(libsvm_lines, limit, 10)
    with pytest.raises(ConfigError, match="more than 10 bytes"):
        load(gzip.compress(b"0 1:1\n1 1:1 2:1 3:1\n"))


def test_a_missing_library_is_named(load, monkeypatch):
    monkeypatch.delattr(datafiles, "arrow", raising=False)
    monkeypatch.delitem(sys.modules, f"{datafiles.__name__}.arrow", raising=False)
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    with pytest.raises(ConfigError, match=r"PyArrow.*pip install pyarrow"):
        load(CSV)
    assert_is_the_sample(load(FORMS["npz"]))

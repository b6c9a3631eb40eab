"""A table in any dialect is read exactly, or rejected with the key that settles it."""

import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from msgspec import structs

from dsgd_bench.arrays import rng
from dsgd_bench.cli import main
from dsgd_bench.cli.commands.plan import print_plan
from dsgd_bench.config import inputs
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.study import read_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import data
from dsgd_bench.problems.datafiles import arrow
from dsgd_bench.problems.datafiles.settings import FileSettings
from dsgd_bench.spec.input_file import short_hashes
from dsgd_bench.study import plan
from tests.support.workloads.table_dialects import random_example

STUDY = """
study = { ranks = 1, budget = { steps = 4 } }
algorithm = { kind = "allreduce" }
[problem]
kind = "softmax"
file = "t.csv"
batch = 1
"""


def read_following_advice(path, keys):
    """Read a file, and set only the keys that errors or stated assumptions name."""
    chosen = {}
    while True:
        settings = FileSettings(scaling="none", **chosen)
        try:
            dataset = data.load_file(path, np.dtype(float), settings)
            if "problem.decimal" not in " ".join(dataset.reading.assumptions):
                return dataset, chosen
            chosen["decimal"] = keys["decimal"]
        except ConfigError as error:
            named = [
                k for k in keys if f"problem.{k}" in str(error) and k not in chosen
            ]
            if not named:
                raise
            chosen |= {key: keys[key] for key in named}


def recover_columns(dataset):
    """Return the values of each column by its name, in the order of the file."""
    record = dataset.preprocessing
    features = np.concatenate([dataset.held_inputs, dataset.inputs])
    labels = np.concatenate([dataset.held_labels, dataset.labels])
    order = rng.generator(0, "held out").permutation(len(features)).argsort()
    columns = {}
    for feature, values in zip(record["feature_names"], features[order].T, strict=True):
        name, _, category = str(feature).partition("=")
        column = columns.setdefault(name, values.tolist())
        for row in np.flatnonzero(values) if category else ():
            column[row] = category
    labels = labels if dataset.regression else record["class_names"][labels]
    return columns | {str(record["label_name"]): labels[order].tolist()}


def check(seed, path):
    example = random_example(seed)
    path.write_bytes(example.content)
    dataset, chosen = read_following_advice(path, example.keys)
    columns = recover_columns(dataset)
    if not isinstance(example.columns[-1][0], str):  # classes are named by numbers
        label = [*columns][-1]
        columns[label] = [*map(float, columns[label])]
    assert columns == dict(zip(example.names, example.columns, strict=True)), seed
    return chosen


@pytest.mark.slow
@pytest.mark.parametrize("block", [arrow.BLOCK_CHARACTERS, 300])
def test_random_tables_are_read_exactly(tmp_path, monkeypatch, block):
    monkeypatch.setattr(arrow, "BLOCK_CHARACTERS", block)
    monkeypatch.setattr(arrow, "BLOCK_CHARACTERS_PER_COLUMN", 1)
    seeds = range(block, block + 200)
    needed = [check(seed, tmp_path / "table.csv") for seed in seeds]
    dialects = [keys.keys() - {"encoding"} for keys in needed]
    assert sum(map(bool, dialects)) < len(seeds) / 3  # asking is the exception


@pytest.fixture
def read(tmp_path):
    def read(text, **keys):
        (tmp_path / "t.csv").write_text(text, encoding="utf-8")
        settings = FileSettings(scaling="none", **keys)
        return data.load_file(tmp_path / "t.csv", np.dtype(float), settings)

    return read


WEATHER = "rain,windy,yes\nrain,calm,no\nsunny,calm,yes\n" * 4


@pytest.mark.parametrize(
    ("text", "first"),
    [
        ("q;n;y\n0,14;20.630;a\n0,5;980;b\n", {"q": 0.14, "n": 20630}),
        ('q,n,y\n0.14,"20,111",a\n0.5,980,b\n', {"q": 0.14, "n": 20111}),
        ("n,y\n1.250,a\n2.125,b\n", {"n": 1.25}),
        ("n;q;y\n1.250;7.77;a\n980;3.25;b\n", {"n": 1.25}),
        ('n,y\n"-1,029.88",a\n5.5,b\n', {"n": -1029.88}),
        ('n,y\n1,"-1,029.88"\n2,"-2,000.50"\n', {"y": -1029.88}),
        ("\N{MINUS SIGN}1.5,a\n2,b\n3,a\n", {"column1": -1.5}),
        ("n,via,y\n38,mail;web,a\n21,web;shop,b\n", {"via": "mail;web"}),
        ("Title,,,,\nn,m,y,,\n2.8,51,a,,\n2.0,49,b,,\n", {"n": 2.8, "y": "a"}),
        ("n,y,__index_level_0__\n5,a,1\n6,b,3\n", {"n": 5, "y": "a"}),
        ("Unnamed: 0,n,y\n0,5,a\n1,6,b\n", {"n": 5}),
        ("sep=;\nn;y\n5;a\n6;b\n", {"n": 5}),
    ],
)
def test_unambiguous_files_need_no_key(read, text, first):
    dataset = read(text)
    columns = recover_columns(dataset)
    assert {name: columns[name][0] for name in first} == first
    assert not any("_" in name or ":" in name for name in columns)


@pytest.mark.parametrize(
    ("text", "keys", "expected"),
    [
        ("n;y\n1.250;a\n980;b\n", {"decimal": ","}, [1250, 980]),
        ("n\ty\n1.250\ta\n980\tb\n", {"decimal": "."}, [1.25, 980]),
        ("n;y\n1,250;a\n980;b\n", {"decimal": ","}, [1.25, 980]),
        ('n,y\n"-1,250",a\n980,b\n', {"decimal": "."}, [-1250, 980]),
        ('n,y\n0.5,a\n"1,250",b\n', {"decimal": "."}, [0.5, 1250]),
        (WEATHER, {"header": False}, ["rain", "rain", "sunny"] * 4),
        ("0,1,2\n4,5,0\n6,7,1\n", {"header": False}, [0, 4, 6]),
        ("Source,UCI\nn,y\n4,a\n5,b\n6,a\n", {"header": 2}, [4, 5, 6]),
        ("n;day;y\n1.250;24.12;a\n980;31.12;b\n", {"decimal": "."}, [1.25, 980]),
        ("n,y\n18_24,a\n25_34,b\n", {"categorical": ("n",)}, ["18_24", "25_34"]),
        ("n:y\n4:a\n5:b\n", {"separator": ":"}, [4, 5]),
        ("n,y\n1,2;3\n4,5;6\n", {"separator": ","}, [1, 4]),
        ("n,y\n2,0\n4,1\n5more,0\n", {"categorical": ("n",)}, ["2", "4", "5more"]),
    ],
)
def test_an_ambiguous_file_names_the_key_that_settles_it(read, text, keys, expected):
    with pytest.raises(ConfigError, match=rf"problem\.{next(iter(keys))}"):
        read(text)
    assert next(iter(recover_columns(read(text, **keys)).values())) == expected


@pytest.mark.parametrize(
    ("text", "second"),
    [
        *((f"n{s}y\n1.250{s}a\n2.125{s}b\n", 2.125) for s in ",;\t| "),
        ('n,y\n"1.250",a\n"2.125",b\n', 2.125),
        ("n,y\n1.250,a\n0,b\n", 0),
        ("n y\n1.250 a\n980 b\n", 980),
        ("n;y\n1,250;a\n2,125;b\n", 2.125),
    ],
)
def test_three_decimals_are_read_with_a_stated_assumption(read, text, second):
    dataset = read(text, label="y")
    assert recover_columns(dataset)["n"] == [1.25, second]
    (assumption,) = dataset.reading.assumptions
    assert "250 is read as 1.25; set problem.decimal" in assumption
    assert dataset.reading.revision == 0


@pytest.mark.parametrize("separator", ",;\t ")
@pytest.mark.parametrize("first", ["north", "17"])
@pytest.mark.parametrize("drop", [(), ("a",)])
@pytest.mark.parametrize("at", [0, 7, 30])
def test_a_commented_row_is_skipped_and_stated(read, separator, first, drop, at):
    rows = [f"{first},{k}.5,{'uv'[k % 2]}" for k in range(30)]
    rows[at:at] = [f"#{first},99.5,u", f"# {first},98.5,v", '# a 5" remark']
    text = "\n".join(["a,n,y", *rows]).replace("# ", "#" if separator == " " else "# ")
    dataset = read(text.replace(",", separator), label="y", drop=drop)
    assert recover_columns(dataset)["n"] == [k + 0.5 for k in range(30)]
    assert "skipped as comments" in dataset.reading.assumptions[0]


@pytest.mark.parametrize(
    "cells", [("#1", "#2", "#3"), ("red", "#ff0000", "blue"), ("a", '"#b"', '"c\n#d"')]
)
def test_a_value_may_begin_with_a_number_sign(read, cells):
    rows = (f"{cells[k % 3]},{k}.5,{'uv'[k % 2]}\n" for k in range(30))
    dataset = read("a,n,y\n" + "".join(rows), label="y", drop=("a",))
    assert len(recover_columns(dataset)["n"]) == 30
    assert (dataset.reading.assumptions, dataset.reading.revision) == ((), 0)


def lines(row, count=50):
    return "n,y\n" + "".join(f"{row(k)}\n" for k in range(count))


@pytest.mark.parametrize(
    ("text", "keys", "message"),
    [
        *(
            (
                lines(lambda k, f=f: f"{k % 7}.5,{f.format(k % 25)}"),
                {},
                "without a unit",
            )
            for f in ("{} kg", "tensor({}.5)", "1.{}D+01", "1_{}")
        ),
        ("n,y\n1,3.1\n2,3.10\n3,3.9\n", {"task": "classification"}, "the same number"),
        (
            lines(lambda k: f"{k / 2},{2**60 + 999 * (k % 2) + k % 3}"),
            {},
            "same number",
        ),
        (
            't,n,y\nu,1,a\n"v,2,b\nw,3,a\n"x,4,b\n',
            {"drop": ("t",)},
            "row 3 that joins 3",
        ),
        ('{"n":1,"y":0}\n{"n":2,"y":1}\n', {"header": False}, "is a JSON file"),
        ("version https://git-lfs.github.com/spec/v1\nsize 5\n", {}, "LFS pointer"),
        ("\n<!DOCTYPE html>\n<html lang=en>\n", {}, "is a web page"),
    ],
)
def test_cells_and_rows_that_are_not_what_they_seem_are_rejected(
    read, text, keys, message
):
    with pytest.raises(ConfigError, match=message):
        read(text, **keys)


def test_similar_cells_and_rows_are_accepted(read):
    assert read(lines(lambda k: f"{k % 7},site {k % 25}")).classes == 25
    assert read(lines(lambda k: f"{k % 7},{k % 2}" + ".0" * (k > 9))).classes == 2
    assert read(lines(lambda k: f"{(-1) ** k},{(-1) ** k}", 52) + "0,1\n").classes == 2
    text = 't,n,y\n"u,\n""v""" ,1,a\n"w" x,2,b\n5",3,a\n'
    assert recover_columns(read(text, drop=("t",)))["n"] == [1, 2, 3]


def test_binary_tables_keep_their_values_apart(tmp_path):
    import pyarrow as pa
    from pyarrow import parquet

    def load(name):
        return data.load_file(tmp_path / name, np.dtype(float), FileSettings())

    for k, (names, labels, message) in enumerate(
        [("abc", [2**60, 2**60 + 1, 5], "too long"), ("aac", [0, 1, 0], "two columns")]
    ):
        columns = pa.table([[1, 5, 2], [3, 1, 2], labels], names=[*names])
        parquet.write_table(columns, tmp_path / f"{k}.parquet")
        with pytest.raises(ConfigError, match=message):
            load(f"{k}.parquet")
    np.savez(tmp_path / "t.npz", np.eye(3), [b"\xe4", b"\xf6", b"a"], np.eye(2))
    assert load("t.npz").classes == 3
    assert ("arr_2", "ignored") in load("t.npz").reading.columns


@pytest.mark.parametrize("order", "CF")
@pytest.mark.parametrize("dtype", ["<f8", ">i2"])
def test_a_matrix_is_read_in_any_memory_layout(tmp_path, order, dtype):
    matrix = np.array(np.arange(111).reshape(37, 3) * 3, dtype, order=order)
    np.save(tmp_path / "t.npy", matrix)
    settings = FileSettings(scaling="none")
    dataset = data.load_file(tmp_path / "t.npy", np.dtype(float), settings)
    assert [*recover_columns(dataset).values()] == matrix.T.tolist()


def test_commands_state_the_assumed_label_and_mark(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "s.toml").write_text(STUDY)
    (tmp_path / "t.csv").write_text("y,n\na,1.250\nb,2.125\na,3.500\n")
    main(["simulate", "s.toml", "--set", "compute={mode='emulated', seconds=0.1}"])
    shown = capsys.readouterr().err
    assert "t.csv: the label is the last column, 'n' (regression)" in shown
    assert "t.csv: 1.250 is read as 1.25; set problem.decimal" in shown
    settled = read_study(Path("s.toml"), ["problem.label=y", 'problem.decimal="."'])
    assert plan.data_assumptions(settled) == []


@pytest.mark.parametrize("first", [0, 1])
@pytest.mark.parametrize("suffix", ["csv", "npy"])
def test_leaving_out_row_numbers_changes_the_trial_id(
    tmp_path, monkeypatch, first, suffix
):
    monkeypatch.chdir(tmp_path)
    Path("s.toml").write_text(STUDY.replace("csv", suffix))
    matrix = np.array([[first + k, k % 7 + 0.5, k % 2] for k in range(30)])
    np.savetxt("t.csv", matrix, "%g", ",")
    np.save("t.npy", matrix)
    (trial,) = read_study(Path("s.toml")).trials
    assert data.load_file(Path(f"t.{suffix}"), np.dtype(float)).inputs.shape == (25, 1)
    (file,) = trial.inputs
    earlier = structs.replace(trial, inputs=(structs.replace(file, reading=0),))
    assert trial_id(trial) != trial_id(earlier)
    assert short_hashes(trial.inputs) != short_hashes(earlier.inputs)
    with pytest.raises(ConfigError, match="read differently"):  # a queued job
        inputs.verify(earlier, tmp_path)


@pytest.mark.parametrize("kind", ["softmax", "logistic", "mlp"])
def test_a_study_names_the_encoding(tmp_path, monkeypatch, kind):
    monkeypatch.chdir(tmp_path)
    Path("s.toml").write_text(STUDY.replace("softmax", kind) + 'encoding = "cp1251"')
    Path("t.csv").write_text("x;y\n" + "1,5;да\n2,5;нет\n" * 4, encoding="cp1251")
    (cost,) = plan.estimate_costs(read_study(Path("s.toml")))
    assert cost.reading.columns[-1] == ("y", 'label, 2 classes: "да", "нет"')


def test_samples_that_equal_the_header_are_kept(read):
    assert len(recover_columns(read(WEATHER, header=True))["yes"]) == 11


def test_late_rows_decide_like_early_ones(read, monkeypatch):
    monkeypatch.setattr(arrow, "BLOCK_CHARACTERS", 50)
    monkeypatch.setattr(arrow, "BLOCK_CHARACTERS_PER_COLUMN", 1)
    monkeypatch.setattr(arrow, "MAX_TEXTS", 30)
    rows = [f'1.250;{0 if k < 40 else "w"};"a\n\nb";{k + 100}\n' for k in range(150)]
    text = "n;kind;note;y\n" + "".join(rows) + "\n# c\n"
    columns = recover_columns(read(text + "1.000,5;w;;7\n", drop=("note",)))
    assert columns["n"] == [1250] * 150 + [1000.5]
    assert columns["kind"] == ["0"] * 40 + ["w"] * 111
    assert columns["y"] == [*range(100, 250), 7]
    with pytest.raises(ConfigError, match='"x" at row 154 in column "y"'):
        read(text + "1.000,5;w;;x\n", drop=("note",))


def test_plan_shows_every_column_and_the_memory(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    keys = 'drop = ["id"]\ncategorical = ["zip"]\nheader = true\ndecimal = ","\n'
    (tmp_path / "s.toml").write_text(STUDY + keys)
    rows = "".join(f"{k};u{k};1.{k:03};{k % 2};{'ab'[k % 2]}\n" for k in range(30))
    (tmp_path / "t.csv").write_text(";id;[n];zip;y\n" + rows)
    study = read_study(Path("s.toml"))
    print_plan(study)
    shown = " ".join(capsys.readouterr().out.split())
    assert 'separator ";", header in row 1, samples from row 2, decimal comma' in shown
    assert (
        "'[n]' numbers from 1000 to 1029 'zip' 2 categories: \"0\", \"1\" "
        "'y' label, 2 classes: \"a\", \"b\" 'column1' ignored, a row index "
        "'id' ignored, in problem.drop"
    ) in shown
    (cost,) = plan.estimate_costs(study)
    assert cost.memory_per_rank > plan.INTERPRETER_BYTES + cost.reading.peak_bytes


MEASURE = """
import pathlib, sys, numpy as np
from dsgd_bench.problems import data
def status(key):
    text = pathlib.Path("/proc/self/status").read_text()
    return 1024 * int(text.partition(key + ":")[2].split()[0])
data.load_file(pathlib.Path(sys.argv[1]), np.dtype("float32"))
before = status("VmRSS")
samples = data.load_file(pathlib.Path(sys.argv[2]), np.dtype("float32"))
print(status("VmHWM") - before, samples.nbytes, samples.reading.peak_bytes)
"""


@pytest.mark.exhaustive
@pytest.mark.skipif(sys.platform != "linux", reason="the peak is read from /proc")
@pytest.mark.parametrize(
    ("suffix", "width", "copies"),
    [("csv", 20, 5000), ("csv", 784, 100), ("npy", 784, 100)],
)
def test_reading_takes_three_times_the_arrays_at_most(tmp_path, suffix, width, copies):
    rows = "".join(f"{k / 8}," * width + f"{k % 2}\n" for k in range(1, 101))
    paths = tmp_path / f"small.{suffix}", tmp_path / f"large.{suffix}"
    for path, count in zip(paths, (1, copies), strict=True):
        if suffix == "csv":
            path.write_text(rows * count)
        else:
            np.save(path, np.tile(np.loadtxt(rows.split(), delimiter=","), (count, 1)))
    command = [sys.executable, "-c", MEASURE, *paths]
    output = subprocess.run(command, check=True, capture_output=True, timeout=300)
    peak, arrays, predicted = map(int, output.stdout.split())
    assert peak <= 3 * arrays
    assert predicted == pytest.approx(peak, rel=0.3)

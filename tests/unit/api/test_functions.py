"""The Python API (``import dsgd_bench as db``): examples and error messages."""

import doctest
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import dsgd_bench as db
from dsgd_bench.api import functions
from dsgd_bench.study import loader
from dsgd_bench.tools.api import tuning
from dsgd_bench.tools.recommender import api as recommender
from tests.support.paths import ROOT
from tests.support.studies.api_study import STUDY

DOCTEST_FLAGS = doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE


@pytest.fixture(autouse=True)
def _in_temporary_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("MPLBACKEND", "agg")


def test_import_loads_no_submodule():
    code = "import sys; old = {*sys.modules}; import dsgd_bench as db; "
    code += "print(*{*sys.modules} - old)"
    done = subprocess.run(
        [sys.executable, "-c", code], check=True, capture_output=True, text=True
    )
    loaded = {
        name
        for name in done.stdout.split()
        if name.partition(".")[0] not in ("importlib", "types", "warnings")
    }
    assert loaded == {"dsgd_bench"}


def test_all_public_names_are_available():
    names = {*functions.__all__, *recommender.__all__, "__version__"}
    names |= {"tune", "efficiency", "Conditions"}
    assert {*dir(db)} == names
    assert db.tune is tuning.tune
    for module in (functions, recommender):
        assert all(
            getattr(db, name) is getattr(module, name) for name in module.__all__
        )
    with pytest.raises(AttributeError, match="no attribute 'recomend'"):
        _ = db.recomend  # type: ignore[attr-defined]


@pytest.mark.slow
def test_examples_in_the_manual_run():
    text = (ROOT / "docs/how-to/analysis.md").read_text()
    test = doctest.DocTestParser().get_doctest(text, {}, "analysis.md", None, 0)
    assert test.examples
    assert not doctest.DocTestRunner(optionflags=DOCTEST_FLAGS).run(test).failed


@pytest.mark.parametrize("module", [functions, recommender, loader])
@pytest.mark.slow
def test_docstring_examples_run(module):
    found = doctest.testmod(module, optionflags=DOCTEST_FLAGS)
    assert found.attempted
    assert not found.failed


@pytest.mark.exhaustive
def test_notebook_reproduces_its_stored_output(tmp_path, monkeypatch):
    monkeypatch.delenv("MPLBACKEND")  # a Jupyter kernel uses its own backend
    stored = (ROOT / "docs/how-to/notebook.ipynb").read_text()
    (tmp_path / "made.ipynb").write_text(stored)
    execute = Path(sys.executable).with_name("jupyter-execute")
    subprocess.run([execute, "--inplace", "made.ipynb"], check=True)
    made = json.loads((tmp_path / "made.ipynb").read_text())
    cells = zip(made["cells"], json.loads(stored)["cells"], strict=True)
    assert all(outputs(now) == outputs(then) for now, then in cells)


def outputs(cell):
    """Return a cell's printed text and the formats of its displayed values."""
    found = cell.get("outputs", [])
    # slowly printed output is stored in several pieces
    printed = "".join(line for each in found for line in each.get("text", []))
    return printed, [{*each["data"]} for each in found if "data" in each]


def test_accepts_numpy_numbers():
    rates = np.logspace(-2, -1, 3)
    changes = {"optimizer.lr": rates, "study.ranks": np.int64(3)}
    study = db.read_study(STUDY, changes)
    assert sorted(trial.optimizer.lr for trial in study.trials) == rates.tolist()
    assert {trial.ranks for trial in study.trials} == {3}
    seed: Any = np.int64(3)
    found = db.simulate(STUDY, ranks=range(2, 4), seed=seed, progress=False)
    assert sorted(found.trials["ranks"]) == [2, 3]


@pytest.mark.parametrize(
    ("tables", "said"),
    [
        ({**STUDY, "study": 3}, "study: study is 3 but must be a table of"),
        ({**STUDY, "compute": {"seconds": print}}, "compute.seconds is .* must be"),
        ({**STUDY, 7: {}}, "study: the key 7 is not a string"),
        ([STUDY], "a study must be a file or a dictionary of tables, not \\["),
        (None, "not None"),
    ],
)
def test_rejects_invalid_study(tables, said):
    with pytest.raises(db.ConfigError, match=said):
        db.read_study(tables)


def test_rejects_recursive_tables_and_invalid_names():
    table = dict(STUDY)
    table["problem"] = table
    with pytest.raises(db.ConfigError, match="a table contains itself"):
        db.read_study(table)
    with pytest.raises(db.ConfigError, match="the study name"):
        db.read_study(STUDY, name="../x")


def test_load_rejects_folders_without_results(tmp_path, results):
    for name in ("empty", "foreign", "half"):
        (tmp_path / name).mkdir()
    (tmp_path / "foreign" / "data.csv").write_text("1,2")
    [trial] = (tmp_path / "results" / "study").glob("*/")
    half = tmp_path / "half" / trial.name
    half.mkdir()
    (half / "job.json").write_bytes((trial / "job.json").read_bytes())
    for name, said in {
        "nowhere": "does not exist: specify a results folder",
        "empty": "has no trials",
        "foreign": "has no trials",
        "half": "has finished",
    }.items():
        with pytest.raises(db.TraceError, match=said):
            db.load(name)
    (trial / "trace.h5").write_bytes(b"no trace")
    damaged = db.load("results")
    assert list(damaged.trials["status"]) == ["unreadable"]
    assert any("cannot be read" in warning for warning in damaged.warnings)


def test_open_trace_rejects_other_files():
    Path("notes.txt").write_text("no trace")
    for name in ("notes.txt", ".", "nowhere", 300 * "a"):
        with pytest.raises(db.TraceError, match=r": give a trace\.h5 written by"):
            db.open_trace(name)
    with pytest.raises(db.TraceError, match=r": give a trace\.h5 written by"):
        db.read_study(300 * "a" + ".h5")


def test_run_is_rejected_inside_an_mpi_rank(monkeypatch):
    monkeypatch.setenv("PMI_SIZE", "2")
    with pytest.raises(db.LaunchError, match="start the program without mpiexec"):
        db.run(STUDY)

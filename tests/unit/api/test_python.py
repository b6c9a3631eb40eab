"""The Python API (``import dsgd_bench as db``): examples and error messages."""

import doctest
import json
import pickle
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import dsgd_bench as db
from dsgd_bench.api import functions
from dsgd_bench.recommender import api as recommender
from dsgd_bench.study import loader
from tests.support.paths import ROOT

DOCTEST_FLAGS = doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE

STUDY = {
    "study": {"ranks": 2, "budget": {"steps": 5}},
    "problem": {"kind": "quadratic", "dimension": 4},
    "algorithm": {"kind": "allreduce"},
    "compute": {"mode": "emulated", "seconds": 0.01},
}


@pytest.fixture(autouse=True)
def _in_temporary_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("MPLBACKEND", "agg")


def test_importing_it_imports_nothing_else():
    code = "import sys; old = {*sys.modules}; import dsgd_bench as db; "
    code += "print({*sys.modules} - old)"
    done = subprocess.run(
        [sys.executable, "-c", code], check=True, capture_output=True, text=True
    )
    assert done.stdout == "{'dsgd_bench'}\n"


def test_all_that_is_offered_is_there():
    assert {*dir(db)} == {*functions.__all__, *recommender.__all__, "__version__"}
    for module in (functions, recommender):
        assert all(
            getattr(db, name) is getattr(module, name) for name in module.__all__
        )
    with pytest.raises(AttributeError, match="no attribute 'recomend'"):
        _ = db.recomend  # type: ignore[attr-defined]


@pytest.mark.slow
def test_the_examples_of_the_page_run():
    text = (ROOT / "docs" / "python.md").read_text()
    test = doctest.DocTestParser().get_doctest(text, {}, "python.md", None, 0)
    assert test.examples
    assert not doctest.DocTestRunner(optionflags=DOCTEST_FLAGS).run(test).failed


@pytest.mark.parametrize("module", [functions, recommender, loader])
@pytest.mark.slow
def test_the_examples_of_docstrings_run(module):
    found = doctest.testmod(module, optionflags=DOCTEST_FLAGS)
    assert found.attempted
    assert not found.failed


@pytest.mark.slow
def test_the_notebook_runs_and_gives_what_is_stored_in_it(tmp_path, monkeypatch):
    monkeypatch.delenv("MPLBACKEND")  # a Jupyter kernel uses its own backend
    stored = (ROOT / "docs" / "notebook.ipynb").read_text()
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


@pytest.fixture
def results():
    return db.simulate(STUDY, progress=False)


def test_columns_leave_with_their_units(results):
    for columns in (results.points, results.trials):
        data = columns.to_xarray()
        assert data["time_per_epoch"].units == "s"
        assert data["bytes_per_gradient"].units == "byte"
        assert {name: data[name].attrs.get("units", "") for name in data} == {
            name: columns.units.get(name, "") for name in columns.table()
        }
        assert columns.to_pandas().attrs["units"] == columns.units
    [trace] = results.traces.values()
    assert trace.to_xarray()["waiting"].units == "s"
    assert trace.to_xarray()["waiting"].dims == ("rank", "step")


def test_a_study_gets_its_own_trials_only_and_a_folder_all(results):
    more = db.simulate(STUDY, ranks=[2, 3], progress=False)
    assert list(results.trials["ranks"]) == [2]
    assert sorted(more.trials["ranks"]) == [2, 3]
    other = db.simulate(STUDY, ranks=4, progress=False)
    assert list(other.trials["ranks"]) == [4]
    assert sorted(db.load("results/study").trials["ranks"]) == [2, 3, 4]


def test_what_is_loaded_is_what_was_there_then(results):
    loaded = db.load("results/study")
    db.simulate(STUDY, ranks=3, progress=False)
    assert list(loaded.trials["ranks"]) == [2], "though it is read only now"


def test_numbers_may_be_those_of_numpy():
    rates = np.logspace(-2, -1, 3)
    changes = {"optimizer.lr": rates, "study.ranks": np.int64(3)}
    study = db.read_study(STUDY, changes)
    assert sorted(trial.optimizer.lr for trial in study.trials) == rates.tolist()
    assert {trial.ranks for trial in study.trials} == {3}
    seed: Any = np.int64(3)
    found = db.simulate(STUDY, ranks=range(2, 4), seed=seed, progress=False)
    assert sorted(found.trials["ranks"]) == [2, 3]


def test_columns_go_to_other_processes(results):
    copy = pickle.loads(pickle.dumps(results.trials))
    assert repr(copy) == repr(results.trials)


@pytest.mark.slow
def test_a_report_is_written_to_a_folder_named_by_text(results):
    assert results.report.write("out").complete
    assert Path("out/report.html").exists()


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
def test_a_study_that_cannot_be_is_refused_in_a_sentence(tables, said):
    with pytest.raises(db.ConfigError, match=said):
        db.read_study(tables)


def test_tables_within_themselves_and_names_of_no_folder_are_refused():
    table = dict(STUDY)
    table["problem"] = table
    with pytest.raises(db.ConfigError, match="a table contains itself"):
        db.read_study(table)
    with pytest.raises(db.ConfigError, match="the name of the study is"):
        db.read_study(STUDY, name="../x")


def test_folders_without_results_are_refused_in_a_sentence(tmp_path, results):
    for name in ("empty", "foreign", "half"):
        (tmp_path / name).mkdir()
    (tmp_path / "foreign" / "data.csv").write_text("1,2")
    [trial] = (tmp_path / "results" / "study").iterdir()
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


def test_another_file_than_a_trace_is_answered_by_what_to_name():
    Path("notes.txt").write_text("no trace")
    for name in ("notes.txt", ".", "nowhere", 300 * "a"):
        with pytest.raises(db.TraceError, match=r": give a trace\.h5 written by"):
            db.open_trace(name)
    with pytest.raises(db.TraceError, match=r": give a trace\.h5 written by"):
        db.read_study(300 * "a" + ".h5")


def test_what_is_not_there_is_answered_by_what_is(results):
    with pytest.raises(KeyError, match="did you mean 'time_per_epoch'"):
        _ = results.points["time per epoch"]
    with pytest.raises(AttributeError, match=r"points\['loss'\]"):
        _ = results.points.loss
    with pytest.raises(AttributeError, match=r"results.trials.to_pandas\(\)"):
        results.to_pandas()


@pytest.mark.parametrize(
    ("library", "use"),
    [
        ("pandas", lambda results: results.points.to_pandas()),
        ("xarray", lambda results: results.points.to_xarray()),
    ],
)
def test_a_library_that_is_missing_is_named(library, use, results, monkeypatch):
    monkeypatch.setitem(sys.modules, library, None)
    with pytest.raises(
        db.ConfigError, match=f"{library} is not installed: pip install"
    ):
        use(results)


def test_a_rank_starts_no_ranks(monkeypatch):
    monkeypatch.setenv("PMI_SIZE", "2")
    with pytest.raises(db.LaunchError, match="start the program without mpiexec"):
        db.run(STUDY)

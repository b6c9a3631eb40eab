"""Traces of earlier schemas open with current variable names and produce reports."""

import lzma
from pathlib import Path

import h5py
import numpy as np
import pytest

from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.analysis.verification.invariants import verify_trace
from dsgd_bench.cli.dispatch import main
from dsgd_bench.errors import TraceError
from dsgd_bench.fabric.columns import TIME_CATEGORIES
from dsgd_bench.trace import SCHEMA, VARIABLES
from dsgd_bench.trace.reader import Trace, open_trace
from dsgd_bench.trace.variables import RENAMED_VARIABLES
from tests.support.paths import DATA

pytestmark = pytest.mark.usefixtures("no_figures")

EARLIER = DATA / "traces"
BY_SCHEMA = {
    1: ("1-allreduce", "1-adpsgd-overlapped"),
    2: ("2-asgd", "2-sgp"),
    3: tuple(f"cf87a62/{path.name}/trace" for path in (EARLIER / "cf87a62").iterdir()),
    6: ("6-dpsgd", "6-ringmaster"),
    7: ("7-adpsgd",),
}

RENAMED = (1, 2, 3)
"""Schemas that use the old variable names."""

each = pytest.mark.parametrize(
    ("schema", "name"),
    [(schema, name) for schema, names in BY_SCHEMA.items() for name in names],
)


def unpacked(name: str, folder: Path) -> Path:
    path = folder / f"{Path(name).name}.h5"
    path.write_bytes(lzma.decompress((EARLIER / f"{name}.h5.xz").read_bytes()))
    return path


@pytest.fixture
def trace(name: str, tmp_path: Path) -> Trace:
    return open_trace(unpacked(name, tmp_path))


@each
def test_stored_trace_has_the_expected_schema(schema, name, tmp_path):
    with h5py.File(unpacked(name, tmp_path)) as file:
        assert file.attrs["dsgd_schema_version"] == schema
        names = set(RENAMED_VARIABLES) if schema in RENAMED else set()
        assert set(file) & set(RENAMED_VARIABLES) == names, "with the names of its time"


@each
def test_all_current_variables_are_available(schema, name, trace):
    for variable in VARIABLES:
        assert trace[variable].ndim == len(VARIABLES[variable][0])


@each
def test_time_categories_sum_to_the_step_duration(schema, name, trace):
    spent = sum(trace[span] for span in (*TIME_CATEGORIES, "other"))
    np.testing.assert_allclose(spent, trace["duration"], atol=1e-9)


@each
def test_renamed_variables_keep_their_values(schema, name, tmp_path):
    path = unpacked(name, tmp_path)
    trace = open_trace(path)
    with h5py.File(path) as file:
        for former, today in RENAMED_VARIABLES.items():
            name = former if schema in RENAMED else today
            np.testing.assert_array_equal(trace[today], file[name][()])
    assert np.nansum(trace["update"]) > 0.0


@pytest.mark.parametrize("name", BY_SCHEMA[1])
def test_schema_1_staleness_is_read_as_changes(name, tmp_path):
    path = unpacked(name, tmp_path)
    trace = open_trace(path)
    with h5py.File(path) as file:
        np.testing.assert_array_equal(trace["changes"], file["staleness"][()])
    known, taken = np.isfinite(trace["staleness"]), np.isfinite(trace["duration"])
    if trace.staleness == "gradients":
        np.testing.assert_array_equal(known, taken)
        others = taken.sum() - taken.sum(axis=1).min()
        assert 0 < np.nanmax(trace["staleness"]) <= others
    else:
        assert trace.staleness == "none"
        assert not known.any()


@pytest.mark.parametrize("name", BY_SCHEMA[1])
def test_schema_1_has_no_servers(name, trace):
    assert (trace["serves"] == 0.0).all()
    assert np.isnan(trace["norm_of_mean"]).all()


def test_schema_2_server_is_recognized(tmp_path):
    trace = open_trace(unpacked("2-asgd", tmp_path))
    assert trace["serves"].tolist() == [0.0, 0.0, 1.0]


@each
def test_pair_matrix_is_converted_to_a_list(schema, name, tmp_path):
    path = unpacked(name, tmp_path)
    trace = open_trace(path)
    with h5py.File(path) as file:
        matrix = file["exchanges"][()]
    pairs = np.stack([trace["pair_rank"], trace["pair_partner"]]).astype(int)
    assert (trace["exchanges"] > 0.0).all()
    np.testing.assert_array_equal(trace["exchanges"], matrix[*pairs])
    assert trace["exchanges"].sum() == matrix.sum()


@each
def test_losses_before_sampling_are_exact(schema, name, trace):
    assert (trace["loss_error"] == 0.0).all()
    assert len(trace["loss_error"]) == len(trace["loss_of_mean"]) > 0


@each
def test_rejects_trace_without_a_required_variable(schema, name, tmp_path):
    path = unpacked(name, tmp_path)
    with h5py.File(path, "r+") as file:
        del file["duration"]
    with pytest.raises(TraceError, match="duration"):
        open_trace(path)


@pytest.mark.parametrize("version", [0, SCHEMA + 1, "three"])
def test_rejects_unknown_schema(version, tmp_path):
    path = unpacked("1-allreduce", tmp_path)
    with h5py.File(path, "r+") as file:
        file.attrs["dsgd_schema_version"] = version
    with pytest.raises(TraceError, match=f"has schema {version}, .* 1 to {SCHEMA}"):
        open_trace(path)


def test_a_stored_trace_of_schema_9_keeps_its_time_to_target(tmp_path):
    trace = open_trace(unpacked("9-dpsgd", tmp_path))
    target = summarize(trace).target
    assert (target.rule, target.legacy) == ("all-reduce", False)
    assert target.seconds == pytest.approx(0.10013, rel=1e-5)
    assert target.all_reduce == pytest.approx(9.624e-05)
    assert target.free_average + target.all_reduce == pytest.approx(target.seconds)
    assert target.resolution == pytest.approx(3.416e-05)
    assert not verify_trace(trace).failed


@pytest.mark.slow
def test_schema_3_results_can_be_reported(tmp_path, capsys):
    study = tmp_path / "tiny2"
    for name in BY_SCHEMA[3]:
        folder = study / Path(name).parent.name
        folder.mkdir(parents=True)
        unpacked(name, folder)
        (folder / "READY").touch()  # every finished trial has this file
    assert main(["report", str(study)]) in (0, 3)
    printed = capsys.readouterr().out
    assert "FOM trials_finished 4 count" in printed
    assert "FOM trials_invalid 0 count" in printed
    text = (study / "report.md").read_text()
    heads = next(line for line in text.splitlines() if line.startswith("| algorithm"))
    assert "| transfer [%] | update [%] |" in heads
    for kind in ("allreduce", "adpsgd-overlapped", "sgp", "asgd"):
        assert any(line.startswith(f"| {kind} | ") for line in text.splitlines())

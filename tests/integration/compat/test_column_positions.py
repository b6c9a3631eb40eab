"""Released CSV columns keep their positions, and released FOM lines their names."""

import json
from dataclasses import replace

import pytest

from dsgd_bench import report
from dsgd_bench.cli import dispatch
from dsgd_bench.cli.sweep_options import HELP_GROUPS
from dsgd_bench.host import environment
from dsgd_bench.report.figures import time_breakdown
from tests.integration.compat import released_columns, sweep_columns
from tests.integration.compat.released_data import DATA, NAMES, unpack
from tests.integration.compat.released_names import csv_rows
from tests.integration.compat.test_released_names import write_data

RESTORED = "32a2772e"
"""The release whose positions hold; 15304ff8 moved some of them by mistake."""


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    folder = unpack(f"columns-{RESTORED}", tmp_path_factory.mktemp("columns"))
    return json.loads((folder / "headers.json").read_text())


@pytest.fixture(autouse=True)
def without_pictures(monkeypatch):
    monkeypatch.setattr("dsgd_bench.report.figures.drawing.draw", write_data)
    for name in environment.THREAD_VARIABLES:  # commands set them
        monkeypatch.setenv(name, "1")


def moved(before, now):
    """Return the released columns that are not at their positions."""
    return [name for k, name in enumerate(before) if now[k : k + 1] != [name]]


def headers(folder):
    return {path: list(csv_rows(path)[0]) for path in folder.rglob("*.csv")}


@pytest.mark.parametrize(
    "kinds",
    [["allreduce", "odsgd", "ssgd"], pytest.param(None, marks=pytest.mark.slow)],
    ids=["servers", "all"],
)
def test_no_algorithm_moves_a_column(kinds, released, tmp_path):
    before = released["algorithms"]
    found = released_columns.algorithm_headers(kinds or [*before][1:], tmp_path)
    for name in kinds or before:
        assert moved(before[name], found[name]) == [], name


@pytest.mark.slow
@pytest.mark.parametrize("sweep", released_columns.SWEEPS)
def test_no_sweep_moves_a_column(sweep, released, tmp_path):
    folder = released_columns.simulate(released_columns.SWEEPS[sweep], tmp_path)
    assert moved(released["sweeps"][sweep], released_columns.header(folder)) == []


@pytest.fixture(scope="module")
def sweep_records(tmp_path_factory):
    """The names of `sweep_columns.SWEEPS` in each recorded release, earliest first."""
    versions = []
    for path in DATA.glob("sweep-columns-*.tar.xz"):
        versions.append(path.name.split("-")[-1].removesuffix(".tar.xz"))
    records = []
    for version in sorted(versions, key=lambda x: tuple(map(int, x.split(".")))):
        folder = unpack(f"sweep-columns-{version}", tmp_path_factory.mktemp("names"))
        records.append(json.loads((folder / "names.json").read_text()))
    return records


@pytest.mark.slow
@pytest.mark.ci
@pytest.mark.parametrize("name", sweep_columns.SWEEPS)
def test_a_sweep_keeps_its_columns_and_fom_names(
    name, sweep_records, tmp_path, monkeypatch
):
    if "--workload" in sweep_columns.SWEEPS[name]:
        pytest.importorskip("torch", reason="a workload needs PyTorch")
    releases = [record[name] for record in sweep_records if name in record]
    if not releases:
        pytest.skip("no recorded release has the options of this sweep")
    monkeypatch.chdir(tmp_path)
    now = sweep_columns.describe(sweep_columns.SWEEPS[name])
    header = []
    for released in releases:  # where two disagree, the earlier one holds
        header += [column for column in released["header"] if column not in header]
        assert sorted(set(released["fom"]) - set(now["fom"])) == []
    assert moved(header, now["header"]) == []


def test_the_recorded_sweeps_use_every_option():
    options = {option for group in HELP_GROUPS.values() for option in group}
    assert options <= set(" ".join(sweep_columns.SWEEPS.values()).split())


def test_a_record_of_the_sweeps_is_never_replaced(tmp_path, monkeypatch):
    monkeypatch.setattr(sweep_columns, "DATA", tmp_path)
    monkeypatch.setattr(sweep_columns, "SWEEPS", {})
    sweep_columns.main()
    with pytest.raises(SystemExit, match="raise __version__"):
        sweep_columns.main()


def test_new_settings_are_appended_in_the_order_of_their_releases(released, tmp_path):
    tables = {
        "algorithm": [{"kind": "allreduce"}, {"kind": "odsgd", "chunks": [1, 2]}],
        "optimizer": {"reference_batch": [8, 16]},
    }
    found = released_columns.header(released_columns.simulate(tables, tmp_path))
    before = released["algorithms"]["odsgd"]
    assert moved(before, found) == []
    added = ["loading [1]", "algorithm.local_momentum", "optimizer.reference_batch"]
    assert found[len(before) :][:4] == [*added, "nodes"]
    assert found[-2:] == ["algorithm.chunks", "printed"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "release",
    [
        "7fa615a9",
        RESTORED,
        "15304ff8",
        "20b2526d",
        "266f7fa0",
        "d02bd815",
        "f86e01b3",
        "e80bf62c",
        "4929da95",
        "58671c7d",
        "5c3c2c82",
    ],
)
def test_every_file_of_a_released_report_keeps_its_positions(release, tmp_path):
    results = unpack(release, tmp_path) / "results"
    for summary in results.glob("*/summary.csv"):
        before = headers(summary.parent)
        for path in before:
            path.unlink()
        assert dispatch.main(["report", str(summary.parent)]) in (0, 4)
        now = headers(summary.parent)
        for path, columns in before.items():
            shifted = moved(columns, now[path])
            if release == "15304ff8" and path == summary:
                shifted = [x for x in shifted if x in columns[columns.index("nodes") :]]
            assert shifted == [], path


def test_loading_is_the_last_column_of_the_time_breakdown(tmp_path):
    folder = released_columns.simulate(
        {"algorithm": {"kind": ["allreduce", "sgp"]}}, tmp_path
    )
    (study,) = report.read_report(folder).studies
    plain, other = study.configs
    runs = tuple(
        replace(run, times=replace(run.times, loading_fraction=0.1))
        for run in other.group.runs
    )
    loading = replace(other, group=replace(other.group, runs=runs))
    columns = NAMES[RESTORED]["columns"]
    before = next(x for name, x in columns.items() if name.endswith("-time.csv"))
    for configs in ([loading, plain], [plain, loading]):
        for record in time_breakdown.records(configs):
            assert list(map(str, record)) == [*before, "loading [1]"]

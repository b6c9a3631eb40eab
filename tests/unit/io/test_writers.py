"""Writers replace only regular files, never FIFOs, devices, folders or links."""

import os
import shutil

import pytest

from dsgd_bench import report, trace
from dsgd_bench.batch.records import RECORD_FILE, JobRecord
from dsgd_bench.bench import output
from dsgd_bench.errors import DsgdError
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.io import trial_folder
from dsgd_bench.replay import figure, whatif
from dsgd_bench.replay import tables as replays
from dsgd_bench.report.file_names import FILE_SIGNATURES
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.trial.run import TrialRun
from tests.support import synthetic
from tests.support.validation_runs import measured_trace, simulation_of
from tests.unit.spec.test_profile import a_profile


@pytest.fixture(scope="module")
def finished_trial(tmp_path_factory):
    """Return the folder of one trial, its shards and its trace."""
    folder = tmp_path_factory.mktemp("finished")
    of = synthetic.make_trial("adpsgd", seconds=0.2, target=None)
    World(4).run(TrialRun(of, folder, "toy", "auto", {}))
    return folder


def write_profile(path, _):
    a_profile().write(path)


def write_job(path, _):
    Job("toy", synthetic.make_trial(), Machine()).write(path)


def write_replay_json(path, finished):
    replays.write_json(path, whatif.analyze_run(finished / "trace.h5"))


def write_replay_figure(path, finished):
    figure.write(path, whatif.analyze_run(finished / "trace.h5"))


def write_bench_json(path, _):
    output.write_json(path, "dsgd-bench", {}, [])


def write_merged_trace(path, finished):
    for shard in finished.glob("rank-*.h5"):
        shutil.copy(shard, path.parent)
    trace.merge(path.parent)


def write_job_record(path, _):
    JobRecord("7", "now", 4, 1, 1, "1:00", ()).write(path.parent)


WRITERS = {
    "profile.json": write_profile,
    "job.json": write_job,
    "replay.json": write_replay_json,
    "replay.png": write_replay_figure,
    "bench.json": write_bench_json,
    "trace.h5": write_merged_trace,
    RECORD_FILE: write_job_record,
}


def fifo(path):
    os.mkfifo(path)


def folder(path):
    path.mkdir()


def device(path):
    path.symlink_to("/dev/null")


each_writer = pytest.mark.parametrize("name", WRITERS)


@each_writer
@pytest.mark.parametrize("make", [fifo, folder, device])
@pytest.mark.slow
def test_no_writer_replaces_what_is_no_file(tmp_path, finished_trial, name, make):
    make(tmp_path / name)
    before = (tmp_path / name).lstat().st_mode
    with pytest.raises((DsgdError, OSError), match="not a file"):
        WRITERS[name](tmp_path / name, finished_trial)
    assert (tmp_path / name).lstat().st_mode == before
    assert not list(tmp_path.glob(".*")), "nothing half-written is left"


@each_writer
@pytest.mark.slow
def test_every_writer_writes_through_a_link_to_a_file(tmp_path, finished_trial, name):
    target = tmp_path / "far" / "file"
    target.parent.mkdir()
    target.write_text("old")
    (tmp_path / name).symlink_to(target)
    WRITERS[name](tmp_path / name, finished_trial)
    assert (tmp_path / name).is_symlink()
    assert target.stat().st_size > 10
    assert [path.name for path in target.parent.iterdir()] == ["file"]


@pytest.mark.parametrize(
    "name", ["report.md", "summary.csv", "report.html", "figures/toy-time.png"]
)
@pytest.mark.slow
def test_a_report_replaces_no_folder_or_fifo(tmp_path, name):
    synthetic.save(synthetic.make_trace(synthetic.make_trial()), tmp_path / "toy")
    out = tmp_path / "out"
    (out / name).parent.mkdir(parents=True)
    os.mkfifo(out / name)
    written = report.read_report(tmp_path / "toy").write(out)
    assert any("it is a FIFO, not a file" in remark for remark in written.remarks)
    assert (out / name).is_fifo()


@pytest.fixture
def few_figures(monkeypatch):
    """Omit per-case figures, as the shared fixture does, for selected tests only."""
    monkeypatch.setattr("dsgd_bench.report.figures.registry.CASE_FIGURES", ())


@pytest.mark.slow
def test_a_report_replaces_no_text_that_no_report_has_written(tmp_path, few_figures):
    """For example, `--out` may name the folder of a paper."""
    out = tmp_path / "out"
    out.mkdir()
    for name in FILE_SIGNATURES:
        (out / name).write_text(f"The study of {name}\n")
    written = full_report(tmp_path / "results").write(out)
    for name in FILE_SIGNATURES:
        assert (out / name).read_text() == f"The study of {name}\n"
    (remark,) = written.remarks
    assert f"{', '.join(FILE_SIGNATURES)} cannot be written to {out}" in remark
    assert "is not from a report" in remark
    assert not written.complete
    assert {path.parent.name for path in written.files} == {"figures"}


@pytest.mark.slow
def test_a_report_replaces_the_one_before_and_empty_files(tmp_path, few_figures):
    result, out = full_report(tmp_path / "results"), tmp_path / "out"
    out.mkdir()
    for name in FILE_SIGNATURES:
        (out / name).touch()
    for _ in range(2):
        written = result.write(out)
        assert written.complete, written.remarks
        assert {path.name for path in written.files} >= FILE_SIGNATURES.keys()


def full_report(folder):
    """Return a report with every kind of file, including servers and simulations."""
    measured = measured_trace("asgd")
    for each in (measured, simulation_of(measured)):
        synthetic.save(each, folder / "toy")
    return report.read_report(folder)


def test_a_checkpoint_is_not_written_through_a_link_to_a_folder(tmp_path):
    """Ranks must not follow a link that has the name of an unfinished checkpoint."""
    far = tmp_path / "far"
    far.mkdir()
    (far / "rank-0000.h5").write_text("of somebody")
    trial = tmp_path / "trial"
    trial.mkdir()
    (trial / trial_folder.CHECKPOINT_PART).symlink_to(far)
    trace.checkpoint.remove(trial / trial_folder.CHECKPOINT_PART)
    assert (far / "rank-0000.h5").read_text() == "of somebody"
    assert not list(trial.iterdir())

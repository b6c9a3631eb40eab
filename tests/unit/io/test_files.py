"""Safe file access: only regular files are read, and replacement is atomic."""

import gzip
import os
import shutil
import stat
from pathlib import Path

import pytest

from dsgd_bench import report, trace
from dsgd_bench.batch.records import RECORD_FILE, JobRecord
from dsgd_bench.errors import DsgdError, TraceError
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.io import files, trial_folder, user_text
from dsgd_bench.io.report_files import FILE_SIGNATURES
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.tools.bench import output
from dsgd_bench.tools.replay import figure, whatif
from dsgd_bench.tools.replay import tables as replays
from dsgd_bench.trial.run import TrialRun
from tests.support.runs import synthetic
from tests.support.runs.validation_runs import measured_trace, simulation_of
from tests.support.studies.trial_folders import tiny_trial
from tests.unit.spec.test_machine_profile import make_profile


def names_in(folder):
    return [path.name for path in folder.iterdir()]


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
def test_a_limit_is_not_reserved_as_memory(tmp_path, pack):
    content, path = b"text\n" * files.CHUNK_BYTES, tmp_path / "text"
    path.write_bytes(pack(content))
    assert user_text.read_decompressed(path, limit=2**60) == content


def make_fifo(path):
    os.mkfifo(path)


def make_folder(path):
    path.mkdir()


def make_device_link(path):
    path.symlink_to("/dev/zero")


each_special_file = pytest.mark.parametrize(
    ("make", "message"),
    [
        (make_fifo, "a FIFO"),
        (make_folder, "a folder"),
        (make_device_link, "a device"),
    ],
)


@each_special_file
def test_rejects_special_files_without_blocking(tmp_path, make, message):
    make(tmp_path / "it")
    with pytest.raises(OSError, match=f"it is {message}, not a file"):
        files.read_text(tmp_path / "it")


@each_special_file
def test_never_replaces_special_files(tmp_path, make, message):
    make(tmp_path / "it")
    before = (tmp_path / "it").lstat().st_mode
    with pytest.raises(OSError, match=f"it is {message}, not a file"):
        files.write_text(tmp_path / "it", "new")
    assert (tmp_path / "it").lstat().st_mode == before
    assert names_in(tmp_path) == ["it"]


def test_writing_to_a_symlink_replaces_its_target(tmp_path):
    (tmp_path / "there").mkdir()
    target = tmp_path / "there" / "file"
    target.write_text("old")
    link = tmp_path / "link"
    link.symlink_to(target)
    files.write_text(link, "new")
    assert stat.S_ISLNK(link.lstat().st_mode)
    assert target.read_text() == "new"
    assert names_in(tmp_path / "there") == ["file"]


def test_failed_write_leaves_the_file_unchanged(tmp_path):
    path = tmp_path / "file"
    path.write_text("old")

    def fails(scratch):
        scratch.write_text("ne")
        raise OSError

    with pytest.raises(OSError, match=r"^$"), files.atomic_replace(path) as scratch:
        fails(scratch)
    assert path.read_text() == "old"
    assert names_in(tmp_path) == ["file"]


def test_rejects_a_file_above_the_size_limit(tmp_path):
    (tmp_path / "file").write_bytes(b"12345")
    assert files.read_bytes(tmp_path / "file", limit=5) == b"12345"
    with pytest.raises(OSError, match="more than 4 bytes"):
        files.read_bytes(tmp_path / "file", limit=4)


def test_replaces_invalid_utf_8(tmp_path):
    (tmp_path / "file").write_bytes(b"M\xfcller")
    assert files.read_text(tmp_path / "file") == "M�ller"


def test_job_is_written_atomically_and_not_over_special_file(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "fifo")
    with pytest.raises(TraceError, match="it is a FIFO"):
        Job("tiny", tiny_trial(), Machine()).write(tmp_path / "fifo")
    Job("tiny", tiny_trial(), Machine()).write(tmp_path / "job")
    assert Job.read(tmp_path / "job").trial == tiny_trial()


def test_rewritten_file_keeps_permissions(tmp_path: Path) -> None:
    (tmp_path / "private").touch(0o600)
    files.write_text(tmp_path / "private", "new")
    assert (tmp_path / "private").stat().st_mode & 0o777 == 0o600


@pytest.fixture(scope="module")
def finished_trial(tmp_path_factory):
    """Return the folder of one trial, its shards and its trace."""
    folder = tmp_path_factory.mktemp("finished")
    of = synthetic.make_trial("adpsgd", seconds=0.2, target=None)
    World(4).run(TrialRun(of, folder, "toy", "auto", {}))
    return folder


def write_profile(path, _):
    make_profile().write(path)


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
def test_no_writer_replaces_a_special_file(tmp_path, finished_trial, name, make):
    make(tmp_path / name)
    before = (tmp_path / name).lstat().st_mode
    with pytest.raises((DsgdError, OSError), match="not a file"):
        WRITERS[name](tmp_path / name, finished_trial)
    assert (tmp_path / name).lstat().st_mode == before
    assert not list(tmp_path.glob(".*")), "nothing half-written is left"


@each_writer
@pytest.mark.slow
def test_every_writer_follows_a_symlink_to_a_file(tmp_path, finished_trial, name):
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
def test_report_does_not_replace_a_folder_or_fifo(tmp_path, name):
    synthetic.save(synthetic.make_trace(synthetic.make_trial()), tmp_path / "toy")
    out = tmp_path / "out"
    (out / name).parent.mkdir(parents=True)
    os.mkfifo(out / name)
    written = report.read_report(tmp_path / "toy").write(out)
    assert any("it is a FIFO, not a file" in remark for remark in written.remarks)
    assert (out / name).is_fifo()


@pytest.mark.slow
def test_report_does_not_overwrite_unrelated_files(tmp_path, few_figures):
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
def test_report_overwrites_earlier_reports_and_empty_files(tmp_path, few_figures):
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


def test_checkpoint_is_not_written_through_a_folder_symlink(tmp_path):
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

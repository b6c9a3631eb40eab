"""A pilot's job runs what was submitted, and keeps the place of its command."""

import re
import shlex
from pathlib import Path

import pytest

from dsgd_bench.batch.slurm.options import find_value, remove_dependencies
from dsgd_bench.batch.slurm.partitions import SlurmCluster
from dsgd_bench.cli import dispatch
from dsgd_bench.config import read_study
from dsgd_bench.plugins import loader
from dsgd_bench.study import requested_gpus
from dsgd_bench.study.pilot import calibration
from dsgd_bench.study.pilot.record import PilotRecord
from dsgd_bench.study.submission import job_snapshot, pilot_job
from dsgd_bench.trace import command_record
from tests.integration.compat.released_data import unpack
from tests.support.processes.fake_slurm import (
    MACHINE,
    install_fake_slurm,
    read_job_command,
)

pytestmark = pytest.mark.slow

STUDY = """\
study = { ranks = 2, reference_ranks = 2, budget = { samples = 160 } }
problem = { kind = "mlp", file = "table.csv", batch = 4 }
algorithm = { kind = ["allreduce", "mine.py:mine"] }
optimizer = { lr = 0.05 }
compute = { mode = "emulated", seconds = 0.001 }
tune = { pilot = true, backend = "mpi" }
"""

TABLE = "".join(f"{row % 7},{row % 5},{row / 10}\n" for row in range(60))

TARGET = 0.25


@pytest.fixture
def slurm(tmp_path, monkeypatch):
    fake = install_fake_slurm(tmp_path, monkeypatch)
    monkeypatch.setattr(loader, "_frozen_sources", {})
    Path("study.toml").write_text(STUDY)
    Path("table.csv").write_text(TABLE)
    Path("mine.py").write_text(
        "def mine(x, worker):\n    while True:\n        yield x\n"
    )
    return fake


def run_pilot_job(folder, *, has_ranks=True):
    """Run the command of a job's script; with `has_ranks`, its pilot finds `TARGET`."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(loader, "_frozen_sources", {})
        if has_ranks:
            chosen = PilotRecord(TARGET, None, None)
            patch.setattr(calibration, "_run_pilot", lambda *_: chosen)
        else:
            patch.setattr(pilot_job, "count_ranks", lambda _: 0)
        return dispatch.main(read_job_command(folder))


def list_jobs(slurm):
    return [folder.resolve() for folder in slurm.records()]


def read_latest_batch(slurm):
    return command_record.read(slurm.results)[-1].list_trials()[0].problem.batch


def test_edits_change_no_job_of_the_chain(slurm):
    assert slurm.submit("--confirm", "--set=study.seed=5") == 0
    (first,) = list_jobs(slurm)
    submitted = job_snapshot.read_trials(first)
    for name in ("study.toml", "mine.py", "machine.toml"):
        Path(name).unlink()
    Path("table.csv").write_text("edited")

    assert run_pilot_job(first, has_ranks=False) == 0
    (slurm.folder / "queue").write_text("")
    assert run_pilot_job(list_jobs(slurm)[1]) == 0
    _, _, last = list_jobs(slurm)
    assert "run --confirm" in (last / "job.sh").read_text()
    assert (last / "study.toml").read_text() == STUDY
    trials = job_snapshot.read(last / "study.toml", last / "trials.txt").trials
    assert {(x.seed, x.measure.target_loss) for x in trials} == {(5, TARGET)}
    assert {x.inputs for x in trials} == {submitted[0].inputs}
    assert {x.algorithm.kind for x in trials} == {x.algorithm.kind for x in submitted}
    (command,) = command_record.read(slurm.results)
    assert command.line.startswith("dsgd-bench submit study.toml --machine machine.")


def test_a_tuned_study_finds_the_submitted_plugin_without_its_file(slurm):
    slurm.submit()
    (folder,) = list_jobs(slurm)
    submitted = loader.pin("mine.py:mine")
    Path("mine.py").unlink()
    with pilot_job.restore(folder):
        assert loader.pin(loader.reference_to(submitted)) == submitted


def test_the_job_keeps_the_device_that_submit_has_chosen(slurm, monkeypatch):
    slurm.submit()
    monkeypatch.setattr(
        requested_gpus,
        "measure_on_gpus",
        lambda study, _: read_study(study, {"compute.device": "cuda"}),
    )
    assert run_pilot_job(*list_jobs(slurm)) == 0
    trials = job_snapshot.read_trials(list_jobs(slurm)[-1])
    assert {trial.compute.device for trial in trials} == {"cpu"}


def test_a_queued_job_of_format_8_starts(tmp_path, monkeypatch):
    slurm = install_fake_slurm(tmp_path, monkeypatch)
    slurm.results = unpack("snapshot-8", Path()).resolve() / "queued/piloted"
    Path("piloted.toml").unlink()
    Path("mine.py").unlink()
    (folder,) = list_jobs(slurm)
    script = folder / "job.sh"
    script.write_text(script.read_text().replace("/srv/j", str(Path.cwd())))
    assert run_pilot_job(folder) == 0
    assert [len(record.trials) for record in slurm.records().values()] == [0, 2]


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_the_corrected_command_stays_the_latest(order, slurm, capsys):
    slurm.submit("--set=problem.batch=8")
    slurm.submit()
    assert "cancel them: scancel 101\n" in capsys.readouterr().out
    pilots = list_jobs(slurm)
    for index in order:
        assert run_pilot_job(pilots[index]) == 0
    assert read_latest_batch(slurm) == 4
    assert run_pilot_job(pilots[0]) == 0  # as after a requeue
    assert read_latest_batch(slurm) == 4


def test_a_repeated_command_becomes_the_latest_again(slurm, capsys):
    slurm.submit()
    slurm.submit("--set=problem.batch=8")
    slurm.submit("--confirm")
    output = capsys.readouterr().out
    assert "the pilot is in the job 101\nthat job was submitted without --co" in output
    assert "scancel 102\n" in output
    for folder in list_jobs(slurm):
        run_pilot_job(folder)
    assert read_latest_batch(slurm) == 4


@pytest.mark.parametrize(
    ("first", "second", "is_replaced"),
    [
        ("study.seed=0", "measure.target.loss=1.0", True),
        ("measure.target.loss=1.0", "problem.batch=8", True),
        ("study.ranks=2", "study.ranks=4", False),
    ],
)
def test_only_replaced_jobs_are_named(first, second, is_replaced, slurm, capsys):
    assert slurm.submit(f"--set={first}") == slurm.submit(f"--set={second}") == 0
    assert ("scancel 101" in capsys.readouterr().out) == is_replaced


def test_the_preview_has_the_pilots_job_and_its_limit(slurm, capsys):
    Path("machine.toml").write_text(f'{MACHINE}options = ["--dependency=afterok:7"]')
    assert slurm.submit("--dry-run") == 0
    output = capsys.readouterr().out
    assert output.count("#SBATCH --nodes=1") == 2
    assert output.count("--pilot-job=") == output.count("--dependency") == 1
    assert re.search(r"2 trials and their pilot, .* 4 at most", output)  # 2 x 2 cores
    assert not slurm.results.exists()


def test_report_and_status_name_the_waiting_pilot(slurm, capsys):
    slurm.submit()
    capsys.readouterr()
    assert dispatch.main(["report", str(slurm.results)]) == 2
    assert "its pilot has not finished" in capsys.readouterr().err
    assert dispatch.main(["status", str(slurm.results)]) == 0
    assert capsys.readouterr().out.split()[0] != "trials"  # no empty table


def test_only_the_first_job_has_the_dependency(slurm):
    Path("machine.toml").write_text(f'{MACHINE}options = ["--dependency=afterok:7"]')
    slurm.submit()
    run_pilot_job(*list_jobs(slurm))
    scripts = [(folder / "job.sh").read_text() for folder in list_jobs(slurm)]
    assert [find_value(text, "--dependency") for text in scripts] == ["afterok:7", ""]


@pytest.mark.parametrize(
    "written", ["--dependency=after:7", "--depend after:7", "-d after:7", "-dafter:7"]
)
def test_a_template_loses_its_dependency_in_any_spelling(written):
    script = f"#SBATCH {written}\n#SBATCH {written} --deadline=noon\nrun -d 1\n"
    assert remove_dependencies(script) == "#SBATCH --deadline=noon\nrun -d 1\n"


@pytest.mark.parametrize("has_sbatch", [True, False])
def test_a_job_that_may_not_submit_names_the_login_node(
    has_sbatch, slurm, monkeypatch, capsys
):
    slurm.submit()
    with monkeypatch.context() as patch:
        if has_sbatch:
            slurm.set_sbatch_script(
                "echo 'sbatch: error: Batch job submission failed: Access/permission "
                "denied' >&2; exit 1"
            )
        else:
            patch.setenv("PATH", "")
        assert run_pilot_job(*list_jobs(slurm)) == 2
    line = "dsgd-bench submit study.toml --machine machine.toml"
    assert capsys.readouterr().err.endswith(f"on the login node: {line}\n")
    slurm.set_sbatch_script("queued; echo $job")
    assert slurm.submit() == 0
    assert [len(record.trials) for record in slurm.records().values()] == [0, 2]


def test_the_chain_keeps_the_users_slurm_variables_but_no_secret(slurm, monkeypatch):
    monkeypatch.setenv("SLURM_MPI_TYPE", "pmix v4")
    for name in ("SLURM_JWT", "SLURM_SITE_TOKEN"):
        monkeypatch.setenv(name, "hunter2")
    assert slurm.submit() == 0
    for has_ranks in (False, True):
        folder = list_jobs(slurm)[-1]
        script = (folder / "job.sh").read_text()
        (slurm.folder / "queue").write_text("")
        with pytest.MonkeyPatch.context() as job:
            job.setenv("SLURM_JOB_ID", "7")
            job.setenv("SLURM_NTASKS", "2")
            for line in re.findall(r"^export (\w+_SLURM_.*)", script, re.MULTILINE):
                job.setenv(*shlex.split(line)[0].split("="))
            assert run_pilot_job(folder, has_ranks=has_ranks) == 0
        passed = slurm.environment_of("sbatch")
        names = {name for name in passed if "SLURM_" in name}
        assert names == {"SLURM_MPI_TYPE", "SLURM_JWT"}
        assert passed["SLURM_MPI_TYPE"] == "pmix v4"
    stored = [path for path in slurm.results.rglob("*") if path.is_file()]
    assert not any(b"hunter2" in path.read_bytes() for path in stored)


def test_the_pilots_ranks_share_the_cores_of_their_node(slurm, monkeypatch):
    monkeypatch.setattr(SlurmCluster, "divide_cpus", lambda *_: 24)
    assert slurm.submit() == 0
    (folder,) = list_jobs(slurm)
    assert find_value((folder / "job.sh").read_text(), "--cpus-per-task") == "24"

"""What jobs ask of Slurm: their time limits, their order, binding and launcher."""

from pathlib import Path

import pytest

from dsgd_bench.batch.slurm import reasons
from dsgd_bench.batch.slurm.options import find_value
from dsgd_bench.batch.slurm.partitions import SlurmCluster
from dsgd_bench.cli import dispatch
from dsgd_bench.config import read_machine
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import mpi_bugs
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.study.ranks import launch
from dsgd_bench.trace.trials import PROBES
from tests.support.processes.slurm_jobs import (
    TEMPLATES_FOLDER,
    build_submission,
    parse_sbatch_options,
    render_scripts,
    replace_in_file,
    run_submit,
)

pytestmark = pytest.mark.usefixtures("slurm_control")

WITHOUT_TIME = 'time = "01:00:00"\n', ""


def add_to_machine(line):
    replace_in_file(Path("machine.toml"), ("[slurm]\n", f"[slurm]\n{line}\n"))


def read_dependencies():
    scripts = sorted(Path("results").glob("*/jobs/*/job.sh"))
    return [find_value(path.read_text(), "--dependency") for path in scripts]


@pytest.fixture
def mpich_wheel(monkeypatch):
    monkeypatch.setattr(mpi_bugs, "installed_wheel", lambda: ("mpich", (5, 0, 2)))
    for name in "MPI4PY_LIBMPI", "SLURM_MPI_TYPE":
        monkeypatch.delenv(name, raising=False)


@pytest.mark.parametrize(
    ("changes", "partition_seconds", "limit"),
    [
        ((), 86400, "00:10:00"),  # 2 x 3 x 38 s, 240 s for the start, a margin of 90 s
        (("compute.seconds=180",), 2 * 86400, "1-06:06:00"),
        (("compute.seconds=180",), 7200, "02:00:00"),
        (("compute.mode=measured", "compute.seconds=0"), 86400, "01:00:00"),
        (("compute.mode=measured", "compute.seconds=0"), 1800, "00:30:00"),
    ],
)
def test_the_time_limit_follows_from_the_estimate(
    changes, partition_seconds, limit, submit_folder, monkeypatch
):
    monkeypatch.setattr(SlurmCluster, "find_max_seconds", lambda *_: partition_seconds)
    replace_in_file(Path("machine.toml"), WITHOUT_TIME)
    small, _ = render_scripts(build_submission(submit_folder, *changes))
    assert parse_sbatch_options(small)["--time"] == limit


def test_sizes_follow_each_other_and_the_jobs_of_earlier_commands(
    submit_folder, slurm_control
):
    sbatch = submit_folder.parent / "bin/sbatch"
    replace_in_file(sbatch, (";cluster", ""))
    add_to_machine('options = ["--dependency=afterok:7"]')
    run_submit()
    assert read_dependencies() == ["afterok:7", "afterok:7,afterany:101"]
    (slurm_control / "queue").write_text("101|COMPLETED\n102|RUNNING\n")
    run_submit("--set=study.ranks=5")
    assert read_dependencies()[-1] == "afterok:7,afterany:102"
    run_submit("--set=study.ranks=2")  # one node shares no switch with them
    assert read_dependencies()[-1] == "afterok:7"


@pytest.mark.parametrize(
    ("reason", "first", "later"),
    [
        ("Priority", "afterany:101", "afterany:101:102"),
        ("QOSMaxJobsPerUserLimit", "afterany:101", "afterany:101:102"),
        ("QOSMinNode", "", "afterany:102"),
        ("AssocMaxGRESPerJob", "", "afterany:102"),
        ("QOSMaxGRESPerUser", "afterany:101", ""),
        ("JobHeldUser", "afterany:101", ""),
        ("launch_failed_requeued_held", "afterany:101", ""),
    ],
)
def test_no_job_follows_one_that_may_never_start(
    reason, first, later, submit_folder, monkeypatch
):
    def query(record):
        return [reason if record.job == "101" else "Dependency"]

    replace_in_file(submit_folder.parent / "bin/sbatch", (";cluster", ""))
    monkeypatch.setattr(reasons, "_query_reasons", query)
    run_submit()
    run_submit("--set=study.ranks=5")
    assert read_dependencies() == ["", first, later]


@pytest.mark.parametrize(
    ("line", "dependency"),
    [
        ("array = 2", ""),
        ('options = ["--dependency=after:7?after:8"]', "after:7?after:8"),
    ],
)
def test_arrays_and_alternative_dependencies_are_not_chained(
    line, dependency, submit_folder
):
    add_to_machine(line)
    run_submit()
    assert read_dependencies() == [dependency] * 2


def test_ranks_on_gpus_are_bound_socket_by_socket(submit_folder):
    _, on_cpus = render_scripts(build_submission(submit_folder))
    assert "--distribution" not in on_cpus
    assert "CPU_BIND" not in on_cpus
    changes = "compute.device=cuda", "problem={kind='mlp', data='digits'}"
    _, on_gpus = render_scripts(build_submission(submit_folder, *changes))
    assert parse_sbatch_options(on_gpus)["--distribution"] == "block:block"
    assert "\nexport SLURM_CPU_BIND=${SLURM_CPU_BIND:-cores}\n" in on_gpus
    assert "'srun -n 4 " in on_gpus

    add_to_machine('options = ["--distribution=cyclic"]')
    replace_in_file(Path("machine.toml"), ('"-n"', '"--cpu-bind=none", "-n"'))
    _, own = render_scripts(build_submission(submit_folder, *changes))
    assert "block:block" not in own
    assert "CPU_BIND" not in own


def test_cpus_per_gpu_conflicts_with_the_script(submit_folder):
    add_to_machine('options = ["--cpus-per-gpu=8"]')
    with pytest.raises(ConfigError, match=r"use slurm\.cores_per_rank"):
        read_machine("machine.toml")


@pytest.mark.parametrize("path", sorted(TEMPLATES_FOLDER.glob("slurm-*.toml")))
def test_every_shipped_file_starts_the_mpich_wheel_under_pmi2(path, mpich_wheel):
    machine = read_machine(path)
    variables = launch.launcher_environment(2, machine, "python", {})
    assert "--mpi=pmi2" in machine.launcher or variables["SLURM_MPI_TYPE"] == "pmi2"


def test_the_mpich_wheel_is_not_submitted_under_pmix(
    submit_folder, mpich_wheel, monkeypatch, capsys
):
    replace_in_file(Path("machine.toml"), ('"-n"', '"--mpi=pmix", "-n"'))
    run_submit(expected=2)
    assert "--mpi=pmi2" in capsys.readouterr().err
    assert not read_dependencies()
    monkeypatch.setenv("MPI4PY_LIBMPI", "/site/libmpi.so")
    run_submit()


def test_status_gives_the_cause_of_a_job_without_a_failed_trial(
    submit_folder, slurm_control, capsys
):
    run_submit()
    (slurm_control / "queue").write_text("101|FAILED\n102|PENDING\n")
    log = Path("results/study/jobs/0001-1-ranks/slurm-101.out")
    log.write_text("job 101 on node1\nUnable to locate a modulefile for 'mpi'\n")
    assert dispatch.main(["status", "results/study"]) == 0
    assert "job 101 (failed): Unable to locate a modulefile" in capsys.readouterr().out

    probe = TrialFolder(Path("results/study", PROBES, "0123456789ab"))
    probe.path.mkdir(parents=True)
    probe.job.touch()
    probe.fail("rank 1 raised ValueError")
    assert dispatch.main(["status", "results/study"]) == 0
    assert f"{probe.name}: rank 1 raised ValueError" in capsys.readouterr().out

"""`submit` checks the GPUs and their transport before it queues a job."""

import pytest

from dsgd_bench.arrays import cuda_environment
from dsgd_bench.batch.groups import Submission
from dsgd_bench.config import read_machine, read_study
from dsgd_bench.config.standard import benchmark_targets
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import mpi_bugs
from dsgd_bench.study.submission import submit

RANKS = "slurm.ranks_per_node = 4"


@pytest.fixture
def build(tmp_path, monkeypatch):
    """Return a function that builds a submission of eight ranks."""
    monkeypatch.setattr(cuda_environment, "has_cupy", lambda: True)

    def build_submission(keys, *written):
        path = tmp_path / "machine.toml"
        path.write_text(f"[slurm]\ntemplate = 'mpich.sbatch.j2'\ntime = '59'\n{keys}")
        machine = read_machine(path)
        changes = "study.ranks=8", "algorithm.kind=adpsgd", "slowdown.kind=none"
        study = read_study("standard", ["benchmark.size=small", *changes, *written])
        study = benchmark_targets.for_machine(study, machine)
        return Submission(study, written, machine, path, tmp_path)

    return build_submission


@pytest.mark.parametrize(
    ("gpus", "per_node", "remedies"), [(4, 4, []), (4, 2, [RANKS]), (0, 4, [])]
)
def test_submit_names_the_setting_that_wastes_gpus(gpus, per_node, remedies, build):
    submission = build(f"gpus_per_node = {gpus}\nranks_per_node = {per_node}")
    warnings = submit.check_sizes(submission)
    assert [text.rpartition(": set ")[2] for text in warnings] == remedies
    notes = submit.plan_submission(submission).notes
    assert any("set slurm.gpus_per_node" in note for note in notes) == (gpus == 0)


@pytest.mark.parametrize(
    "gpus",
    [
        "gpus_per_node = 2",
        "options = ['--gpus=4']",
        "options = ['--gres=gpu:a100:2']",
        "options = ['--gpus-per-socket=1', '--sockets-per-node=2']",
    ],
)
def test_ranks_share_gpus_only_if_the_user_wrote_the_device(gpus, build):
    keys = f"ranks_per_node = 4\n{gpus}"
    with pytest.raises(ConfigError, match="8 ranks requests only 4 GPUs"):
        submit.check_sizes(build(keys))
    warnings = submit.check_sizes(build(keys, "compute.device=cuda"))
    assert len(warnings) == ("--gpus=" in gpus)


def test_gpu_aware_mpi_is_rejected_if_the_ranks_would_load_a_wheel(build, monkeypatch):
    keys = "ranks_per_node = 4\ngpus_per_node = 4\n[gpu]\ntransport = 'gpu-aware'\n"
    monkeypatch.delenv("MPI4PY_LIBMPI", raising=False)
    monkeypatch.setattr(mpi_bugs, "installed_wheel", lambda: ("mpich", (4, 3)))
    with pytest.raises(ConfigError, match="wheel, which is not GPU-aware"):
        submit.check_sizes(build(keys))
    assert not submit.check_sizes(build(f"{keys}[env]\nMPI4PY_LIBMPI = 'libmpi.so'"))
    monkeypatch.setattr(mpi_bugs, "installed_wheel", lambda: None)
    assert not submit.check_sizes(build(keys))

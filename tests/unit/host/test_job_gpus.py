"""The GPUs of a Slurm job, from its variables and a mock of scontrol."""

from types import SimpleNamespace

import pytest

from dsgd_bench.arrays import cuda_environment
from dsgd_bench.batch.slurm import allocated_gpus, commands
from dsgd_bench.config import read_machine, read_study
from dsgd_bench.config.standard import benchmark, benchmark_targets
from dsgd_bench.host import job_gpus
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import requested_gpus
from dsgd_bench.study.site import Site
from tests.support.processes.slurm_environment import leave_slurm

LOGIN = {"SLURM_JOB_ID": "7"}
NODE = LOGIN | {"SLURM_CPUS_ON_NODE": "8"}
GRES = "GresTypes               = gpu\n"


def choose_device(study, machine):
    return requested_gpus.choose_device(study, Site(machine))


@pytest.fixture
def enter_job(monkeypatch):
    def enter(variables, scontrol=""):
        leave_slurm(monkeypatch)
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        answer = SimpleNamespace(stdout=scontrol)
        monkeypatch.setattr(commands, "run_command", lambda _: answer)

    for module, name in (
        (allocated_gpus, "_query_job"),
        (allocated_gpus, "site_ignores_gpus"),
        (job_gpus, "_warn_of_foreign_gpus"),
    ):
        monkeypatch.setattr(module, name, getattr(module, name).__wrapped__)  # no cache
    return enter


@pytest.mark.parametrize(
    ("variables", "scontrol", "sees", "expected"),
    [
        ({}, "", True, True),
        ({"SLURM_GPUS": "2"}, "", False, False),
        (LOGIN | {"SLURM_GPUS_PER_NODE": "a100:4"}, "", False, True),
        (LOGIN | {"SLURM_GPUS": "0"}, "", False, False),
        (LOGIN, "JobId=7 TRES=cpu=8,node=2 TresPerNode=gres:gpu:4", False, True),
        (LOGIN, "JobId=7 AllocTRES=cpu=8,gres/gpu=4 Comment=x", False, True),
        (LOGIN, "JobId=7 TRES=cpu=8 WorkDir=/gres/gpu", False, False),
        (NODE | {"SLURM_JOB_GPUS": "0"}, GRES, True, True),
        (NODE | {"SLURM_JOB_GPUS": "0"}, GRES, False, False),
        (NODE, GRES, True, False),
        (NODE, "GresTypes               = (null)\n", True, True),
    ],
)
def test_a_job_uses_only_its_own_gpus(
    variables, scontrol, sees, expected, enter_job, capsys
):
    enter_job(variables, scontrol)
    assert job_gpus.are_usable(lambda: sees) == expected
    assert ("gave the job none" in capsys.readouterr().err) == (sees and not expected)


@pytest.mark.parametrize("has_machine_file", [False, True])
@pytest.mark.parametrize(
    "job",
    [(LOGIN | {"SLURM_GPUS": "2"}, False, "cuda"), (NODE, True, "cpu")],
)
@pytest.mark.parametrize(
    "case",
    [
        ("smoke", ["compute.parameters=1_000_000"], choose_device),
        ("standard", ["benchmark.size=small"], benchmark_targets.for_machine),
    ],
)
def test_studies_follow_the_allocation(
    case, job, has_machine_file, enter_job, monkeypatch, tmp_path
):
    (name, changes, choose), (variables, sees, device) = case, job
    enter_job(variables, GRES)
    monkeypatch.setattr(cuda_environment, "has_cupy", lambda: True)
    monkeypatch.setattr(requested_gpus, "_sees_gpus", lambda: sees)
    monkeypatch.setattr(benchmark, "_detect_device", lambda: "cuda" if sees else "cpu")
    machine = Machine()
    if has_machine_file:
        path = tmp_path / "machine.toml"
        keys = "template = 'mpich.sbatch.j2'", "time = '9'", "ranks_per_node = 4"
        path.write_text("\n".join(["[slurm]", *keys]))
        machine = requested_gpus.add_job_gpus(read_machine(path))
    study = choose(read_study(name, changes), machine)
    assert {trial.compute.device for trial in study.trials} == {device}

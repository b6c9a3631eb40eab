"""Requests for GPUs in all of sbatch's spellings, and sites that take none."""

import re
from pathlib import Path

import pytest

from dsgd_bench.arrays import cuda_environment
from dsgd_bench.batch.slurm import gpus, partitions
from dsgd_bench.config import read_machine, read_study
from dsgd_bench.config.standard import benchmark_targets
from dsgd_bench.errors import ConfigError
from tests.support.processes.fake_slurm import MACHINE
from tests.support.processes.slurm_jobs import replace_in_file

pytestmark = pytest.mark.usefixtures("fake")


def write_machine(keys=""):
    path = Path("machine.toml")
    path.write_text(MACHINE + keys)
    return read_machine(path)


@pytest.mark.parametrize(
    ("option", "count"),
    [
        ("--gres=gpu", 1),
        ("--gres=gpu:4", 4),
        ("--gres=gpu:a100", 1),
        ("--gres=nvme:100,gpu:a100:2,gpu:1g.5gb:1", 3),
        ("--gpus-per-node=a100:4", 4),
        ("--gpus-per-task=2", 4),
        ("--tres-per-task=cpu=4,gres/gpu:a100=1", 2),
        ("--gpus=a100:8", 2),
        ("--gpus-per-socket=1", 2),
        ("--gres=gpu:0", 0),
        ("--gres=gpumem:10g", 0),
        ("--gres=none", 0),
        ("--gpu-bind=none", 0),
    ],
)
def test_counts_the_gpus_of_an_option(option, count):
    assert gpus.count_per_node(write_machine(f'options = ["{option}"]').slurm) == count


def test_the_environment_counts_unless_the_machine_file_has_a_request(monkeypatch):
    monkeypatch.setenv("SBATCH_GPUS_PER_NODE", "a100:3")
    assert gpus.count_per_node(write_machine().slurm) == 3
    assert gpus.count_per_node(write_machine("gpus_per_node = 2").slurm) == 2


@pytest.mark.parametrize(("before", "count"), [("--time", 3), ("--qos", 0)])
def test_a_line_of_the_template_counts_unless_it_is_conditional(before, count):
    line = f"#SBATCH {before}"
    replace_in_file(Path("base.sbatch.j2"), (line, f"#SBATCH --gres gpu:3\n{line}"))
    assert gpus.count_per_node(write_machine().slurm) == count


def test_the_benchmark_runs_on_typed_gpus(monkeypatch):
    monkeypatch.setattr(cuda_environment, "has_cupy", lambda: True)
    machine = write_machine('options = ["--gres=gpu:a100:2"]')
    study = read_study("standard", ["benchmark.size=small", "algorithm.kind=osgp"])
    trials = benchmark_targets.for_machine(study, machine).trials
    assert {trial.compute.device for trial in trials} == {"cuda"}


@pytest.mark.parametrize(
    ("types", "option", "requests"),
    [
        ("gpu,nvme", "--gres=nvme:9", ["--gpus-per-node=2", "--gres=nvme:9"]),
        ("gpu", "--gres=gpu:a100:2", ["--gres=gpu:a100:2"]),
        ("(null)", "--hold", []),
    ],
)
def test_a_job_has_the_one_request_that_its_site_takes(
    fake, monkeypatch, capsys, types, option, requests
):
    monkeypatch.setattr(partitions, "_query", lambda *_: f"GresTypes = {types}")
    write_machine(f'gpus_per_node = 2\noptions = ["{option}"]')
    assert fake.submit("--dry-run") == 0
    script, warnings = capsys.readouterr()
    assert re.findall(r"^#SBATCH (--g.*)", script, re.M) == requests
    assert ("does not allocate GPUs" in warnings) == (not requests)
    assert "the study computes on CPUs" in warnings


def test_a_rejected_request_names_both_alternatives(fake, capsys):
    fake.set_sbatch_script("echo 'error: Invalid generic resource (gres)' >&2; exit 1")
    assert fake.submit() == 2
    assert re.search("--gres=gpu:.*compute.device=cuda", capsys.readouterr().err)


@pytest.mark.parametrize(
    ("option", "conflicts"),
    [
        ("--gres=gpu:a100:2", True),
        ("--gpus-per-node=a100:8", True),
        ("--gpus-per-task=2", True),
        ("--gres=gpu:a100:4", False),
        ("--gpus-per-task=1", False),
    ],
)
def test_the_flag_must_agree_with_the_machine_file(fake, capsys, option, conflicts):
    write_machine(f'options = ["{option}"]')
    flags = "--nodes 1 --gpus-per-node 4 --size small --set algorithm.kind=osgp"
    status = fake.submit(*flags.split(), "--dry-run", study="standard")
    assert status == (2 if conflicts else 0)
    assert ("--gpus-per-node is 4, but" in capsys.readouterr().err) == conflicts


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ('gres = "gpu:a100:4"', "add '--gres=gpu:a100:4' to"),
        ("gpus-per-task = 1", "add '--gpus-per-task=1' to"),
        ('gpus_per_node = "a100:4"', "add '--gpus-per-node=a100:4' to"),
        ('options = ["--gres gpu:4"]', "with = before its value"),
        ('options = ["--hold", "-C gpu"]', "'-C gpu'.*long name"),
    ],
)
def test_a_request_from_a_job_script_gets_its_spelling(line, advice):
    with pytest.raises(ConfigError, match=advice):
        write_machine(line)


@pytest.mark.parametrize(
    ("options", "variables", "binding"),
    [
        (["--gpus-per-task=1"], {}, "none"),
        (["--tres-per-task=gres/gpu:1"], {}, "none"),
        (["--ntasks-per-gpu=1"], {}, "none"),
        ([], {"SBATCH_GPUS_PER_TASK": "1"}, "none"),
        (["--gpus-per-task=1", "--gpu-bind=closest"], {}, "closest"),
        (["--gpus-per-task=1", "--tres-bind=gres/gpu:closest"], {}, None),
        (["--gpus-per-task=1"], {"SBATCH_GPU_BIND": "closest"}, None),
        (["--tres-per-task=cpu=2"], {}, None),
        (["--gres=gpu:2"], {}, None),
    ],
)
def test_ranks_see_all_gpus_unless_the_user_binds_them(
    fake, monkeypatch, capsys, options, variables, binding
):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    write_machine(f"options = {options}")
    assert fake.submit("--dry-run") == 0
    found = re.findall(r"^#SBATCH --gpu-bind=(.*)", capsys.readouterr().out, re.M)
    assert found == ([binding] if binding else [])


def test_the_launcher_may_request_or_bind_gpus():
    assert gpus.hides_gpus("", ["srun", "--gpus-per-task", "1"])
    assert not gpus.hides_gpus(
        "#SBATCH --gpus-per-task=1", ["srun", "--gpu-bind=closest"]
    )

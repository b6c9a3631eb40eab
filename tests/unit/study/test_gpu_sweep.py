"""The choice of the sweep for GPUs, at each place where a sweep can run."""

import shlex
import tomllib
from pathlib import Path

import pytest

from dsgd_bench.arrays import cuda_environment
from dsgd_bench.config import read_study, shipped, tuned
from dsgd_bench.config.cells import candidates
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.request import Request
from dsgd_bench.study import allocation, requested_gpus, size_fit
from dsgd_bench.study.experiments import read_experiment
from dsgd_bench.study.resolution import JobFacts, resolve
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.tuning import study_file, tasks, tuner
from tests.support.processes.slurm_environment import leave_slurm
from tests.support.studies.command_requests import resolve_command

pytestmark = pytest.mark.slow

MACHINE = """
launcher = ["srun", "-n", "{{ranks}}"]
[slurm]
template = "mpich.sbatch.j2"
time = "60"
ranks_per_node = {ranks}
gpus_per_node = {gpus}
"""

NARROW = "--algorithms sgp"
GPT2 = "cuda", 124_000_000, 0.045, "diluted-digits"
DIGITS = "cpu", 0, 0.004, "mlp"


@pytest.fixture(autouse=True)
def _files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, ranks, gpus in ("gpus", 4, 4), ("cpus", 4, 0), ("shared", 4, 2):
        Path(f"{name}.toml").write_text(MACHINE.format(ranks=ranks, gpus=gpus))


@pytest.fixture
def set_host(monkeypatch):
    def set_host(gpus=0, *, has_cupy=True, nccl_error=""):
        visible = [f"gpu{index}" for index in range(gpus)]
        monkeypatch.setattr(cuda_environment, "has_cupy", lambda: has_cupy)
        monkeypatch.setattr(cuda_environment, "GPU_DEVICE_FILES", [Path()][:gpus])
        monkeypatch.setattr(requested_gpus, "_sees_gpus", lambda: bool(gpus))
        monkeypatch.setattr(requested_gpus, "_find_missing_nccl", lambda _: nccl_error)
        monkeypatch.setattr(size_fit, "list_visible_gpus", lambda: visible)

    return set_host


@pytest.fixture
def enter_job(monkeypatch, set_host):
    """Return a function that enters a Slurm job of three nodes with four GPUs each."""

    def enter_job(tasks):
        leave_slurm(monkeypatch)
        set_host(4)
        job = {"JOB_ID": 7, "JOB_NUM_NODES": 3, "GPUS_PER_NODE": 4}
        job["TASKS_PER_NODE"] = f"{tasks or 64}(x3)"
        for name, value in (job | ({"NTASKS": 3 * tasks} if tasks else {})).items():
            monkeypatch.setenv(f"SLURM_{name}", str(value))

    return enter_job


def list_ids(line, **keywords):
    return set(map(trial_id, read(line, **keywords).trials))


def read(line, **keywords):
    return resolve_command(*shlex.split(f"{line} {NARROW}"), **keywords).study


def describe_models(study):
    return {
        (x.compute.device, x.compute.parameters, x.compute.seconds, x.problem.kind)
        for x in study.trials
        if not x.cell.table
    }


def list_sizes(study):
    return sorted({trial.mpi_ranks for trial in study.trials})


def test_every_size_has_three_conditions_and_plain_ddp(set_host):
    set_host()
    study = read("submit sweep --machine gpus.toml --nodes 1,2")
    assert describe_models(study) == {GPT2}
    assert not any(trial.cell.table for trial in study.trials)
    plain = [x for x in read_experiment(study).candidates if x.cell.is_plain_ddp]
    assert sorted((x.nodes, x.slowdown.kind, x.slowdown.ranks) for x in plain) == [
        (1, "constant", (0,)),
        (1, "heavy-tailed", ()),
        (1, "none", ()),
        (2, "constant", (0, 1, 2, 3)),
        (2, "heavy-tailed", ()),
        (2, "none", ()),
    ]
    assert {trial.compute.accumulation for trial in plain} == {1}


def test_plan_needs_no_library_and_has_the_trials_of_submit(set_host):
    line = "sweep --machine gpus.toml --nodes 2 --slowdowns none"
    set_host()
    submitted = set(map(trial_id, read(f"submit {line}").trials))
    set_host(has_cupy=False, nccl_error="no NCCL")
    assert set(map(trial_id, read(f"plan {line}").trials)) == submitted


@pytest.mark.parametrize(
    ("options", "model"),
    [
        ("--gradient-time 90ms", ("cuda", 124_000_000, 0.09, "diluted-digits")),
        ("--set on_gpus.compute.parameters=9999", ("cuda", 9999, *GPT2[2:])),
        ("--parameters 1M --gradient-time 9ms", ("cuda", 10**6, 0.009, GPT2[3])),
        ("--set problem.hidden=[8]", ("cuda", *DIGITS[1:])),
        ("--slowdowns large-messages", ("cuda", *DIGITS[1:])),
        ("--set compute.device=cpu", DIGITS),
    ],
)
def test_written_values_win(options, model, set_host):
    set_host()
    line = f"submit sweep --machine gpus.toml --nodes 1 --slowdowns none {options}"
    assert describe_models(read(line)) == {model}


def test_a_copy_keeps_its_edits(set_host):
    set_host()
    text = shipped.study_file("sweep").read_text()
    Path("copy.toml").write_text(text.replace("seconds = 0.004", "seconds = 0.02"))
    study = read("plan copy.toml --machine gpus.toml --nodes 1 --slowdowns none")
    assert describe_models(study) == {("cuda", 124_000_000, 0.02, "diluted-digits")}


@pytest.mark.parametrize(
    ("machine", "host", "remedy"),
    [
        ("gpus", {"has_cupy": False}, "need CuPy"),
        ("gpus", {"nccl_error": "install NCCL"}, "install NCCL"),
        ("shared", {}, "ranks_per_node = 2"),
    ],
)
def test_a_job_uses_its_gpus_or_stops(machine, host, remedy, set_host):
    set_host(**host)
    with pytest.raises(ConfigError, match=f"{remedy}.*--set compute.device=cpu"):
        read(f"submit sweep --machine {machine}.toml --nodes 1 --slowdowns none")


@pytest.mark.parametrize(
    "case",
    [
        (3, True, "", GPT2, [3], ""),
        (3, True, "--nodes 1", GPT2, [3], ""),
        (1, True, "--set compute.device=cuda", GPT2, [2], ""),
        (1, True, "", DIGITS, [2, 4, 8], "2 ranks would share 1 GPU"),
        (2, True, "--ranks 4", DIGITS, [4], "4 ranks would share 2 GPUs"),
        (4, False, "", DIGITS, [2, 4, 8], "the GPUs need CuPy"),
        (0, True, "", DIGITS, [2, 4, 8], ""),
        (1, True, "--set compute.mode=measured", ("cuda", 0, 0, "mlp"), [2], ""),
    ],
)
def test_a_host(case, set_host, capsys):
    gpus, has_cupy, options, model, sizes, reason = case
    set_host(gpus, has_cupy=has_cupy)
    study = read(f"plan sweep --slowdowns none {options}")
    assert (describe_models(study), list_sizes(study)) == ({model}, sizes)
    _, has_reason, printed = capsys.readouterr().err.partition("on CPUs, because ")
    assert bool(has_reason) == bool(reason)
    assert printed.startswith(reason)


@pytest.mark.parametrize(("gpus", "model"), [("abab", GPT2), ("aaaa", DIGITS)])
def test_an_mpi_job_needs_a_gpu_for_each_rank(gpus, model, set_host):
    set_host(2)
    job = JobFacts(["x", "x", "y", "y"], lambda: list(gpus))
    study = read("run sweep --nodes 2 --slowdowns none", job=job)
    assert describe_models(study) == {model}


def test_python_and_the_command_choose_the_same_sweep(set_host):
    set_host(2)
    given = read_study("sweep", {"axes.algorithms": ["sgp"]})
    study = resolve(Request(command="plan", study=given)).study
    assert set(map(trial_id, study.trials)) == set(
        map(trial_id, read("plan sweep").trials)
    )


def test_the_cpu_sweep_is_the_same_on_every_host(set_host):
    expected = set(map(trial_id, read("plan sweep").trials))
    set_host(4)
    study = read("plan sweep --set compute.device=cpu")
    assert set(map(trial_id, study.trials)) == expected


@pytest.mark.parametrize(
    ("options", "parameters", "rails"),
    [
        ("--machine gpus.toml", 124_000_000, 1),
        ("--machine gpus.toml --profile nvlink-infiniband", 124_000_000, 4),
        ("--machine cpus.toml", 0, 1),
        ("--profile nvlink-slingshot", 0, 4),
    ],
)
def test_only_a_machine_file_chooses_it_for_a_simulation(
    options, parameters, rails, set_host
):
    set_host(4)
    study = read(f"simulate sweep --nodes 2 --slowdowns none {options}")
    found = {(trial.compute.parameters, trial.network.rails) for trial in study.trials}
    assert found == {(parameters, rails)}


@pytest.mark.parametrize("command", ["submit", "simulate"])
def test_a_size_and_a_time_each_replace_one_value(command, set_host):
    set_host()
    line = f"{command} sweep --machine gpus.toml --nodes 2"
    keys = (
        "--set on_gpus.compute.parameters=9_000_000 --set on_gpus.compute.seconds=0.1"
    )
    options = "--parameters 9M --gradient-time 100ms"
    assert list_ids(f"{line} {options}") == list_ids(f"{line} {keys}")
    with pytest.raises(ConfigError, match="--parameters needs the time"):
        read(f"{line} --parameters 9M")


@pytest.mark.parametrize(
    ("profile", "name", "inside", "links"),
    [
        ("", "nvswitch", 370, 400),
        ("infiniband-100", "infiniband-100", 370, 100),
        ("nvlink-direct", "nvlink-direct", 72, 400),
        ("pcie", "pcie", 12, 400),
    ],
)
def test_a_machine_file_is_one_cluster(profile, name, inside, links):
    Path("own.toml").write_text(
        f'profile = "{profile}"\n{Path("gpus.toml").read_text()}'
    )
    networks = [Conditions(nodes=2, machine="own.toml").network()]
    for study in (
        f"sweep {NARROW} --slowdowns none",
        f"sweep {NARROW} --slowdowns none --set problem.hidden=[8]",
        "standard",
        "smoke",
    ):
        line = f"simulate {study} --machine own.toml --nodes 2"
        networks += [x.network for x in resolve_command(*line.split()).study.trials]
    assert {
        (x.name, x.intra_node.bandwidth, x.inter_node.bandwidth, x.rails)
        for x in networks
    } == {(name, inside * 8e9, links * 1e9, 1)}
    assert {x.allreduce.algorithm for x in networks} == {"hierarchical"}


def test_the_searches_of_a_job_run_on_its_gpu_nodes(set_host):
    set_host()
    line = (
        f"submit sweep --machine gpus.toml --nodes 2 --slowdowns none {NARROW} --tune"
    )
    assert resolve_command(*line.split()).site.cluster.name == "nvswitch"


def test_written_networks_and_cpus_replace_the_default_of_gpu_nodes():
    text = shipped.study_file("sweep").read_text()
    network = 'network = { preset = "nvlink-efa", rails = 2 }'
    Path("copy.toml").write_text(text.replace("[on_gpus]\n", f"[on_gpus]\n{network}\n"))
    for study, expected in {
        "copy.toml": ("nvlink-efa", 2, 2960e9),
        "sweep --set on_gpus.network.rails=4": ("nvswitch", 4, 2960e9),
        "sweep --set network.intra_node.bandwidth=1e11": ("nvswitch", 1, 1e11),
        "sweep --set compute.device=cpu": ("ethernet-10", 1, 80e9),
    }.items():
        line = f"simulate {study} --machine gpus.toml --nodes 2 --slowdowns none"
        network = read(line).trials[0].network
        assert (network.name, network.rails, network.intra_node.bandwidth) == expected


@pytest.mark.parametrize("tasks", [0, 4, 16])
def test_a_batch_job_gets_one_size_with_all_its_gpus(tasks, enter_job):
    enter_job(tasks)
    study = read("run sweep")
    assert set(map(trial_id, study.trials)) == list_ids(
        "submit sweep --machine gpus.toml --nodes 3"
    )
    srun = Machine(launcher=("srun", "-n", "{ranks}"))
    options = allocation.placement_options(study.trials[0], srun)
    assert options == ["--nodes=3", "--ntasks-per-node=4"][: 1 + (tasks > 4)]


@pytest.mark.parametrize(
    ("options", "sizes"),
    [
        ("copy.toml", [12]),
        ("sweep --set problem.hidden=[8]", [12]),
        ("sweep --nodes 1,2", [4, 8]),
        ("sweep --ranks 4", [4]),
        ("edited.toml", [4, 8]),
        ("sweep --set compute.device=cpu", [2, 4, 8]),
    ],
)
def test_only_written_sizes_leave_gpus_of_a_job_idle(options, sizes, enter_job):
    text = shipped.study_file("sweep").read_text()
    Path("copy.toml").write_text(text)
    Path("edited.toml").write_text(text.replace("[2, 4, 8]", "[4, 8]"))
    enter_job(0)
    assert list_sizes(read(f"plan {options} --slowdowns none")) == sizes


def test_a_job_with_fewer_ranks_than_gpus_stops(enter_job):
    enter_job(1)
    with pytest.raises(ConfigError, match=r"--ntasks-per-node=4, or add --nodes 3"):
        read("run sweep")


def test_a_tuned_study_keeps_the_forms_with_one_worker_per_node():
    line = (
        "simulate sweep --machine gpus.toml --set study.ranks=2,8 --slowdowns none,2x"
    )
    whole = read(f"{line} --set forms.accumulation=[1]")
    study = candidates.close(whole)
    assert sum(x.cell.is_per_node for x in study.trials) == sum(
        x.cell.is_per_node for x in whole.trials
    )
    searches = tasks.search_tasks(study, tuned.tune_options(study.tables))
    outcomes = [tuner.SearchOutcome(task, task.trial) for task in searches]
    text = study_file.text("tuned", study_file.tuned_tables(study, outcomes, 1))

    def describe(study):
        return sorted(
            (x.algorithm.kind, x.ranks, x.cell.is_per_node, x.slowdown.factor)
            for x in study.trials
        )

    assert ("osgp", 2, True, 2) in describe(study)
    assert describe(read_study(tomllib.loads(text), node_sizes=[4])) == describe(study)


def test_a_slow_node_can_be_named():
    study = read("plan sweep --machine cpus.toml --nodes 2 --slowdowns node:3x")
    slowdowns = {(x.slowdown.ranks, x.slowdown.factor) for x in study.trials}
    assert slowdowns == {((0, 1, 2, 3), 3)}

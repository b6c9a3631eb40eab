"""The sizes of the standard benchmark, and its run rules."""

import pytest

from dsgd_bench.arrays import cuda_environment
from dsgd_bench.cli import dispatch
from dsgd_bench.config import read_machine, read_study
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.standard import benchmark, benchmark_targets
from dsgd_bench.config.standard.benchmark_forms import split_alternatives
from dsgd_bench.errors import ConfigError
from dsgd_bench.study import plan

DEFINITION_IDS = {
    "small": "0037bc8f12f9",
    "medium": "0077f066997d",
    "large": "0076fa1110c0",
}
"""One trial of each size of version 1. A change of these ids needs a new version."""


def standard(*changes, name="standard"):
    return read_study(name, ["compute.device=cpu", *changes])


def first_id(size):
    study = standard(f"benchmark.size={size}", name="standard-1")
    return min(map(trial_id, study.trials))


@pytest.mark.parametrize("size", ["small", "medium", "large"])
def test_the_definition_does_not_change_without_its_version(size):
    assert first_id(size) == DEFINITION_IDS[size]


@pytest.mark.parametrize("nodes", [2, 1024])
def test_a_node_count_of_medium_is_planned_for_at_most_15_minutes(nodes):
    main, pilots = split_alternatives(standard(f"study.nodes={nodes}").trials)
    assert (len(main), len(pilots)) == (48, 5)
    costs = [plan.estimate_cost(trial) for trial in main + pilots]
    assert {cost.model_bytes for cost in costs} == {4 * 25_557_032}
    assert sum(cost.seconds for cost in costs) <= 15 * 60


@pytest.mark.parametrize(
    ("size", "device", "has_torch", "kind", "precision"),
    [
        ("small", "cpu", False, "resnet20", "float32"),
        ("small", "cuda", False, "resnet20", "float32"),
        ("medium", "cpu", True, "message", "float32"),
        ("medium", "cuda", False, "message", "float32"),
        ("medium", "cuda", True, "synthetic", "mixed"),
        ("large", "cuda", True, "synthetic", "mixed"),
    ],
)
def test_gradients_are_computed_where_that_is_possible(
    size, device, has_torch, kind, precision, monkeypatch
):
    monkeypatch.setattr(benchmark, "_detect_device", lambda: device)
    monkeypatch.setattr(benchmark, "_has_gpu_torch", lambda: has_torch)
    trial = read_study("standard", [f"benchmark.size={size}"]).trials[0]
    assert (trial.problem.kind, trial.compute.precision) == (kind, precision)
    assert (trial.compute.device, trial.benchmark.modified) == (device, ())
    assert (trial.compute.mode == "emulated") == (kind == "message")


@pytest.mark.parametrize(("gpus", "device"), [(0, "cpu"), (4, "cuda")])
def test_a_submitted_benchmark_follows_the_gpus_of_the_machine_file(
    gpus, device, tmp_path, monkeypatch
):
    monkeypatch.setattr(cuda_environment, "has_cupy", lambda: True)
    monkeypatch.setattr(benchmark, "_detect_device", lambda: "cpu" if gpus else "cuda")
    path = tmp_path / "machine.toml"
    keys = "template = 'mpich.sbatch.j2'", "time = '9'", f"gpus_per_node = {gpus}"
    path.write_text("\n".join(["[slurm]", "ranks_per_node = 4", *keys]))
    study = read_study("standard", ["benchmark.size=small"])
    submitted = benchmark_targets.for_machine(study, read_machine(path))
    assert {trial.compute.device for trial in submitted.trials} == {device}


@pytest.mark.parametrize(
    "change", ["study.repeats=5", "algorithm.kind=sgp,dasgd", "study.nodes=4,8"]
)
def test_changes_within_the_run_rules_keep_the_trials(change):
    defined = set(map(trial_id, standard().trials))
    changed = standard(change).trials
    assert defined & set(map(trial_id, changed))
    assert {trial.benchmark.modified for trial in changed} == {()}


def test_other_changes_are_recorded():
    trial = standard("problem.batch=64", "study.budget.seconds=9").trials[0]
    assert trial.benchmark.modified == (
        "problem.batch = 64",
        "study.budget.seconds = 9",
    )


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        (["benchmark.size=meduim"], "did you mean 'medium'"),
        (["benchmark.size=['small', 'large']"], "benchmark.size"),
        (["benchmark.size=small", "benchmark.gradients=emulated"], "no emulated"),
        (["benchmark.modified=[]"], "benchmark.modified"),
        (["compute.device=['cpu', 'cuda']"], "cannot sweep"),
        (["measure.target.loss=1.0"], "does not train to a target"),
        (["benchmark=3"], "benchmark"),
        (["size.medium=3"], "size.medium"),
        (["size.medium.emulated=3"], "size.medium.emulated"),
    ],
)
def test_bad_input_is_rejected(changes, message):
    with pytest.raises(ConfigError, match=message):
        standard(*changes)


def test_size_applies_only_to_a_benchmark(capsys):
    assert dispatch.main(["plan", "smoke", "--size", "small"]) == 2
    assert "name the study standard" in capsys.readouterr().err


def test_a_size_that_fits_no_algorithm_is_rejected():
    study = standard("benchmark.size=large")
    plan.check_benchmark_fits(study, 24 * 2**30, "per node")
    with pytest.raises(ConfigError, match=r"fits no algorithm.*smaller --size"):
        plan.check_benchmark_fits(study, 16 * 2**30, "per node")


def test_this_host_is_not_blamed_for_the_memory_of_other_nodes(monkeypatch, capsys):
    monkeypatch.setattr(plan.memory, "available_for_ranks", lambda _: 2**20)
    words = ["plan", "standard", "--set", "compute.device=cpu", "--nodes"]
    assert dispatch.main([*words, "1"]) == 2
    assert "fits no algorithm" in capsys.readouterr().err
    assert dispatch.main([*words, "1,64"]) == 2
    assert "needs 64 nodes" in capsys.readouterr().err


def test_the_plan_names_each_exclusion_once(capsys):
    assert dispatch.main(["plan", "standard", "--set", "compute.device=cpu"]) == 0
    (line,) = (x for x in capsys.readouterr().out.split("\n") if "excluded" in x)
    assert "and 5 more: balancing helps only" in line


def test_a_benchmark_is_not_tuned(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert dispatch.main(["tune", "standard"]) == 2
    assert "nothing to tune" in capsys.readouterr().err

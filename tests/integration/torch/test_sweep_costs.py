"""The cost of a workload's sweep, and the advice to train only its contenders."""

import re
import shlex
from pathlib import Path

import pytest

from dsgd_bench.cli import dispatch
from dsgd_bench.study import durations, problem_cache, runner
from dsgd_bench.study.pilot import calibration

pytestmark = pytest.mark.slow

WORKLOAD = """
import torch

def make():
    x = torch.randn(4096, 3, generator=torch.Generator().manual_seed(0))
    train = torch.utils.data.TensorDataset(x, x[:, :1])
    return {"model": torch.nn.Linear(3, 1), "train": train, "loss": torch.nn.MSELoss()}
"""

SWEEP = "sweep --workload mine.py:make --batch 4 --algorithms adpsgd --slowdowns none"
WRITTEN = (
    "--set optimizer.lr=0.01 --set measure.target.loss=0.5 "
    "--set study.budget.steps=1000"
)


@pytest.fixture(autouse=True)
def workload(tmp_path, monkeypatch):
    pytest.importorskip("torch", reason="PyTorch is not installed")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(problem_cache, "time_build", lambda *_, **__: 1.0)
    Path("mine.py").write_text(WORKLOAD)


def plan(line, capsys):
    assert dispatch.main(["plan", *shlex.split(line)]) == 0
    return capsys.readouterr().out


@pytest.mark.parametrize(
    "emulation", ["--gradient-time 2s", "--gradient-time=2s --probe-forms --verbose"]
)
def test_the_advised_command_uses_the_gpus_and_has_its_cost(emulation, capsys):
    output = plan(f"{SWEEP} --machine slurm-gpu --nodes 1,2 {emulation}", capsys)
    assert output.startswith("study sweep: ")
    assert ("applied settings" in output) == ("--verbose" in emulation)
    hours, command = re.search(r"takes ([\d.]+) GPU-hours.*\n +(.*)", output).groups()
    advised = f"{SWEEP} --machine slurm-gpu --contenders --nodes 2"
    assert command == f"dsgd-bench submit {advised}"

    output = plan(f"{advised} --gradient-time 2s", capsys)
    assert f"per gradient: {hours} GPU-hours" in output
    assert re.search(r"pilot .*, probes .*, searches .*, trials ", output)
    assert "dsgd-bench submit" not in output


@pytest.mark.parametrize(
    "options",
    ["--nod 1,2 --grad 2s --verb", "--nodes 1,2 --ranks 8 --gradient-time 5s"],
)
def test_the_advice_drops_abbreviations_and_options_of_plan(options, capsys):
    output = plan(f"{SWEEP} --machine slurm-gpu {options}", capsys)
    advised = f"{SWEEP} --machine slurm-gpu --contenders --nodes 2"
    assert f"dsgd-bench submit {advised}\n" in output


def test_confirming_repeats_two_trials_on_six_seeds(capsys):
    line = f"{SWEEP} {WRITTEN} --gradient-time 0.9s --set study.ranks=2"
    output = plan(f"{line} --confirm", capsys)
    # With the control, three trials take 1,000 steps on two ranks.
    assert re.search(r"trials .* \(3 runs\), confirmation .* \(12 runs\)", output)
    training = float(re.search(r"training ([\d.]+)", output)[1])
    assert training == pytest.approx((3 + 12) * 2 * 900 / 3600, rel=0.01)
    assert "--contenders" in output

    output = plan(line, capsys)  # it takes less than an hour
    assert "--confirm adds" in output
    assert "--contenders" not in output


def test_the_runs_of_the_searches_are_charged_no_launch(monkeypatch, capsys):
    monkeypatch.setattr(durations, "TORCH_IMPORT_SECONDS", 36_000.0)
    line = f"{SWEEP} --contenders --gradient-time 4ms --set study.ranks=2"
    hours = dict(re.findall(r"(searches|trials) ([\d.]+) \(", plan(line, capsys)))
    assert float(hours["searches"]) < 10 < float(hours["trials"])


@pytest.mark.parametrize("written", ["", WRITTEN])
def test_run_advises_once_before_anything_trains(written, monkeypatch, capsys):
    def stop(*_, **__):
        raise KeyboardInterrupt

    monkeypatch.setattr(calibration, "_run_pilot", stop)
    monkeypatch.setattr(runner, "run_study", stop)
    line = f"run {SWEEP} {written} --gradient-time 5s --set study.ranks=2"
    assert dispatch.main(shlex.split(line)) != 0
    output = capsys.readouterr().err
    assert output.count(f"dsgd-bench {' '.join(line.split())} --contenders") == 1
    assert "To shorten this" not in output
    assert ("remove these keys" in output) == bool(written)


def test_a_plan_builds_the_workload_twice(capsys):
    counting = 'def make():\n    print("building")\n'
    Path("mine.py").write_text(WORKLOAD.replace("def make():\n", counting))
    for _ in range(2):  # the second command must not rely on the first one's build
        assert plan(SWEEP, capsys).count("building\n") == 2

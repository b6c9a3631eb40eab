"""The pilot of a PyTorch workload: its stored runs, its job, and its options."""

import re
import shlex
from pathlib import Path

import numpy as np
import pytest

from dsgd_bench.batch.base import SubmitResponse
from dsgd_bench.batch.registry import SYSTEMS
from dsgd_bench.cli import dispatch
from dsgd_bench.config import read_study
from dsgd_bench.config.rate_scaling import scale_optimizer
from dsgd_bench.errors import StoppedError
from dsgd_bench.plugins import loader
from dsgd_bench.study import problem_cache
from dsgd_bench.study.pilot import revisions
from dsgd_bench.study.pilot.calibration import calibrate
from dsgd_bench.study.pilot.runs import _takes_global_batch, list_references
from dsgd_bench.study.pilot.setup import PilotSetup
from dsgd_bench.study.ranks.stopping import STOP_VARIABLE
from dsgd_bench.trace import trials
from tests.support.processes.fake_slurm import install_fake_slurm, read_job_command

pytestmark = pytest.mark.slow

WORKLOAD = """
import torch
from torch import nn

def make():
    x = torch.randn(256, 3, generator=torch.Generator().manual_seed(0))
    model = nn.Sequential(nn.Linear(3, 8), nn.LAYER(8), nn.ReLU(), nn.Linear(8, 1))
    model.register_buffer("mask", torch.ones(3))
    train = torch.utils.data.TensorDataset(x, x.sin().sum(1, keepdim=True))
    return {"model": model, "train": train, "loss": nn.MSELoss()}

def summed():
    return make() | {"loss": nn.MSELoss(reduction="sum")}

class Pair(nn.Linear):
    def forward(self, x, y):
        logits = super().forward(x)
        return logits, (logits - y).square().mean()

def pair():
    data = make()["train"]
    metric = lambda logits, y: (logits - y).square().mean()
    return {"model": Pair(3, 1), "train": data, "validation": data, "metric": metric}

def grouped(named, *, lr=0.02):
    first, *others = [parameter for _, parameter in named]
    groups = [{"params": [first]}, {"params": others, "weight_decay": 0.0}]
    return torch.optim.AdamW(groups, lr=lr, weight_decay=0.1)

class Subclass(torch.optim.Adam):
    pass
"""

WRITTEN = "optimizer.lr=0.01", "measure.target.loss=0.5"
SWEEP = "sweep --workload mine.py:make --optimizer ADAM --batch 4"


@pytest.fixture
def study_with(tmp_path, monkeypatch):
    pytest.importorskip("torch", reason="PyTorch is not installed")
    monkeypatch.chdir(tmp_path)

    def read(*changes, layer="Identity"):
        Path("mine.py").write_text(WORKLOAD.replace("LAYER", layer))
        tables = {
            "problem": {"kind": "torch", "workload": "mine.py:make", "batch": 4},
            "study": {"ranks": 3, "reference_ranks": 3, "budget": {"steps": 24}},
            "optimizer": {"kind": "adamw"},
            "measure": {"average_window": 0.1},
            "algorithm": {"kind": ["allreduce", "sgp"]},
            "tune": {"pilot": True, "reuse": "sweep-2"},
        }
        return read_study(tables, changes)

    return read


@pytest.mark.parametrize("layer", ["Identity", "BatchNorm1d"])
def test_only_a_changing_buffer_needs_a_pass_per_worker(study_with, layer):
    (reference,) = list_references(study_with(layer=layer))
    assert _takes_global_batch(reference) == (layer == "Identity")


def test_batch_norm_and_adamw_get_a_target_and_checked_rates(study_with):
    lines = []
    setup = PilotSetup(Path("results"), announce=lines.append)
    study = calibrate(study_with(layer="BatchNorm1d"), setup)
    rounds = [line for line in lines if line.startswith("Pilot, ")]
    assert rounds[0].endswith("lr 0.001")
    assert "SGP on 3 ranks" in rounds[-1]
    assert "untested" not in " ".join(lines)
    label_variance = 1.3  # 3 (1 - exp(-2)) / 2
    assert all(0 < trial.measure.target_loss < label_variance for trial in study.trials)


def test_a_stopped_pilot_repeats_no_run_and_hides_its_runs(study_with, monkeypatch):
    study = study_with("optimizer.kind=mine.py:grouped", "algorithm.kind=allreduce")
    monkeypatch.setenv(STOP_VARIABLE, "STOP")
    rounds = []

    def stop_at_the_third(line):
        rounds.extend([line] if line.startswith("Pilot, ") else [])
        if len(rounds) == 3:
            Path("STOP").touch()

    setup = PilotSetup(Path("results"), announce=stop_at_the_third)
    with pytest.raises(StoppedError):
        calibrate(study, setup)
    Path("STOP").unlink()
    resumed = calibrate(study, setup)
    assert rounds[0].endswith("lr 0.02")  # the user's, in place of the coarse rates
    assert rounds[2] == rounds[3]
    assert len(set(rounds)) == len(rounds) - 1
    assert not trials.find(Path("results"))
    runs = trials.read_trials(Path("results/study/_pilot"))
    assert all(revisions.MARK_KEY in run.origins for run in runs)
    assert {run.seed for run in runs}.isdisjoint(x.seed for x in resumed.trials)
    assert calibrate(study, setup).trials == resumed.trials
    assert len(set(rounds)) == len(rounds) - 1


@pytest.mark.parametrize(
    ("kind", "factor", "decays"),
    [
        ("mine.py:grouped", 2, [0.05, 0.0]),
        ("mine.py:Subclass", 2, [0.0]),
        ("torch.optim.RMSprop", 1, [0.0]),
    ],
)
def test_adams_family_is_that_of_the_built_optimizer(study_with, kind, factor, decays):
    from dsgd_bench.trial.pytorch import factory

    changes = f"optimizer.kind={kind}", "study.ranks=4", "algorithm.kind=sgp"
    (trial,) = calibrate(study_with(*WRITTEN, *changes), PilotSetup(Path("r"))).trials
    spec, problem = scale_optimizer(trial, 4), problem_cache.build_problem(trial)
    parameters = factory.named_parameters(problem, problem.initial())
    (optimizer,) = factory.build_optimizers(spec, problem, parameters)
    assert spec.lr == pytest.approx(0.01 * factor)
    assert [group["weight_decay"] for group in optimizer.param_groups] == decays


def test_the_output_may_be_logits_and_loss(study_with):
    problem = problem_cache.build_problem(
        study_with("problem.workload=mine.py:pair").trials[0]
    )
    (result,) = problem.evaluate([problem.initial()])
    assert result.metric == pytest.approx(result.loss)


def test_a_summed_loss_has_one_scale_for_every_share_of_a_batch(study_with):
    trial = study_with("problem.workload=mine.py:summed").trials[0]
    problem = problem_cache.build_problem(trial)
    x = problem.initial()
    whole, share = np.zeros_like(x), np.zeros_like(x)
    problem.gradient(x, np.zeros(4, int), whole)
    problem.gradient(x, np.zeros(7, int), share)
    np.testing.assert_allclose(share, whole, rtol=1e-5, atol=1e-6)
    assert not _takes_global_batch(trial)


@pytest.mark.parametrize("slowdowns", ['["none", "1Gbit"]', '["1Gbit"]'])
def test_compression_runs_on_slow_links_without_padding(study_with, slowdowns):
    study_with()
    changes = "problem.kind=torch", "problem.workload=mine.py:make", "study.ranks=2"
    axes = 'axes.algorithms=["powersgd"]', f"axes.slowdowns={slowdowns}"
    study = read_study("sweep", [*changes, *axes])
    kinds = {x.algorithm.kind for x in study.trials if x.slowdown.links.bandwidth}
    assert "powersgd" in kinds
    assert not any(trial.compute.parameters for trial in study.trials)


def test_the_local_queue_gets_a_job_for_the_pilot_too(study_with, monkeypatch):
    study_with()
    monkeypatch.setattr(
        type(SYSTEMS["local"]), "submit", lambda *_: SubmitResponse(job="7")
    )
    line = f"submit {SWEEP} --machine workstation --set study.ranks=2"
    assert dispatch.main(shlex.split(line)) == 0
    script = Path("results/sweep/jobs/0001-2-ranks-pilot/job.sh").read_text()
    assert re.search("dsgd_bench submit .* --pilot-job=", script)


def test_submit_queues_one_job_for_the_pilot(study_with, tmp_path, monkeypatch, capsys):
    slurm = install_fake_slurm(tmp_path, monkeypatch)
    study_with()
    monkeypatch.setattr(loader, "_frozen_sources", {})
    words = shlex.split(f"submit {SWEEP} --machine slurm-cpu --set study.ranks=8,16")
    assert dispatch.main([*words, "--dry-run"]) == 0
    previewed = re.findall(r"--pilot-job=\S*NNNN-(\d+)-", capsys.readouterr().out)
    assert previewed == ["8", "16"]
    assert dispatch.main(words) == 0
    slurm.queue("PENDING")
    assert dispatch.main(words) == 0
    assert "the pilot is in the job" in capsys.readouterr().out
    (folder,) = Path("results/sweep/jobs").resolve().glob("*-pilot")
    assert folder.name == "0001-8-ranks-pilot"
    assert dispatch.main(["status", "results/sweep"]) == 0
    assert "the last job is the pilot's" in capsys.readouterr().out

    # The job has the workload as it was submitted, and stops at its first run.
    Path("mine.py").write_text("raise ValueError")
    Path("STOP").touch()
    monkeypatch.setenv(STOP_VARIABLE, "STOP")
    assert dispatch.main(read_job_command(folder)) == 75

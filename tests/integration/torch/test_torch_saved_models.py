"""Saved PyTorch models, the Hugging Face example, and workloads in `recommend`."""

import shutil
from pathlib import Path

import numpy as np
import pytest

import dsgd_bench as db
from dsgd_bench.tools.recommender import workload
from tests.support.studies.config_studies import REPOSITORY

torch = pytest.importorskip("torch", reason="PyTorch is not installed")
safetensors = pytest.importorskip("safetensors.torch", reason="it is not installed")
pytestmark = pytest.mark.slow

WORKLOAD = """
import torch
from torch import nn


def network(width):
    layers = nn.Linear(4, width), nn.BatchNorm1d(width), nn.Linear(width, width)
    model = nn.Sequential(*layers, nn.Tanh(), layers[2], nn.Linear(width, 2))
    layers[0].requires_grad_(False)
    return model


def samples():
    inputs = torch.randn(96, 4, generator=torch.Generator().manual_seed(0))
    return inputs, (inputs[:, 0] > 0).long()


def accuracy(output, target):
    return (output.argmax(1) == target).float().mean()


def make(width: int = 8):
    data = torch.utils.data.TensorDataset(*samples())
    return {
        "model": network(width),
        "train": data,
        "validation": data,
        "loss": nn.functional.cross_entropy,
        "metric": accuracy,
        "evaluation_batch": 96,
    }
"""


@pytest.fixture
def tables(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "mine.py").write_text(WORKLOAD)
    return {
        "study": {"ranks": 2, "budget": {"steps": 12}},
        "problem": {"kind": "torch", "workload": "mine.py:make", "batch": 16},
        "optimizer": {"lr": 0.3},
        "algorithm": [{"kind": "dpsgd"}],
        "compute": {"mode": "emulated", "seconds": 0.01},
        "measure": {"target": {"metric": 0.8}, "snapshots": 3, "save_models": True},
    }


@pytest.mark.ci
@pytest.mark.parametrize("window", [0.0, 0.5])
def test_frozen_and_tied_parameters_and_buffers_give_the_reported_loss(tables, window):
    tables["measure"]["average_window"] = window
    results = db.simulate(tables, progress=False)
    ((name, models),) = results.models.items()
    code = {}
    exec(WORKLOAD, code)
    inputs, labels = code["samples"]()
    outputs = {}
    for key, path in models.items():
        model = code["network"](8).eval()
        model.load_state_dict(safetensors.load_file(path), strict=True)
        outputs[key] = model(inputs).detach()
    loss = torch.nn.functional.cross_entropy(outputs["final"], labels).item()
    assert loss == pytest.approx(results.traces[name]["loss_of_mean"][-1], rel=1e-5)
    assert code["accuracy"](outputs["target"], labels) >= 0.8


@pytest.mark.parametrize("optimizer", ["adamw", "torch.optim:AdamW"])
def test_a_running_average_gets_its_own_batch_norm_statistics(tables, optimizer):
    code = WORKLOAD.replace("layers[0].requires_grad_", "layers[2].requires_grad_")
    Path("mine.py").write_text(code)
    tables["optimizer"] = {"kind": optimizer, "lr": 0.1}
    losses, states = [], []
    for window in (0.0, 1.0):
        tables["measure"]["average_window"] = window
        results = db.simulate(tables, results=f"window-{window}", progress=False)
        ((name, models),) = results.models.items()
        losses.append(results.traces[name]["loss"])
        states.append(safetensors.load_file(models["final"]))
    np.testing.assert_array_equal(*losses)
    plain, averaged = states
    assert torch.equal(plain["2.weight"], averaged["2.weight"])  # frozen
    namespace = {}
    exec(code, namespace)
    inputs, _ = namespace["samples"]()
    mean = (inputs @ averaged["0.weight"].T + averaged["0.bias"]).mean(0)
    torch.testing.assert_close(averaged["1.running_mean"], mean)
    assert not torch.allclose(plain["1.running_mean"], mean, atol=0.005)


def test_tune_sweeps_an_argument_with_a_target_on_the_metric(tables):
    tables["problem"]["width"] = [4, 8]
    tables["tune"] = {"trials": 4, "seeds": 1}
    tables["study"] |= {"repeats": 1, "budget": {"steps": 6}}
    tables["measure"]["target"] = {"metric": 0.65}
    tables["algorithm"] = [{"kind": "allreduce"}]
    tuned = db.tune(tables, jobs=1, progress=False)
    assert {trial.problem.settings["width"] for trial in tuned.trials} == {4, 8}
    for trial in tuned.trials:
        assert trial.measure.target_metric == 0.65
        assert "reached" in {point.outcome for point in trial.tuning.curve}


@pytest.mark.usefixtures("tables")
def test_recommend_measures_a_workload_function(tmp_path):
    settings = ["study.budget.steps=8", "problem.batch=8", "problem.width=4"]
    requested = db.Conditions(2, workload="mine.py:make", settings=settings)
    scenario = workload.prepare(requested, tmp_path)
    trainable = 2 * 4 + (4 * 4 + 4) + (4 * 2 + 2)
    assert f"Model size: {4 * trainable} B" in scenario.notes[0]
    assert "for a batch of 8, measured on the CPU" in scenario.notes[1]
    assert scenario.conditions.bytes == 4 * trainable


def test_transformers_loads_the_fine_tuned_weights(tmp_path, monkeypatch):
    transformers = pytest.importorskip("transformers", reason="it is not installed")
    monkeypatch.chdir(tmp_path)
    folder, text = tmp_path / "tiny", tmp_path / "book.txt"
    text.write_text("a rose is a rose is a rose. " * 12)
    tokenizer = transformers.ByT5Tokenizer()  # needs no vocabulary file
    sizes = {"n_positions": 16, "n_embd": 16, "n_layer": 1, "n_head": 2}
    config = transformers.GPT2Config(
        vocab_size=len(tokenizer), bos_token_id=1, eos_token_id=1, **sizes
    )
    torch.manual_seed(0)
    transformers.GPT2LMHeadModel(config).save_pretrained(folder)
    tokenizer.save_pretrained(folder)
    changes = {
        "problem": {"model": str(folder), "text": str(text), "length": 16},
        "optimizer.lr": 0.01,
        "compute": {"mode": "emulated", "seconds": 0.01},
        "measure.sample": 0,
        "study.budget.steps": 4,
    }
    study = db.read_study(REPOSITORY / "configs" / "torch-causal-lm.toml", changes)
    results = db.simulate(study, progress=False)
    sequences = torch.tensor(tokenizer(text.read_text())["input_ids"]).unfold(0, 16, 16)
    train = sequences[: -(len(sequences) // 10)]
    assert len(results.models) == 2
    for name, models in results.models.items():
        losses = results.traces[name]["loss_of_mean"]
        assert losses[-1] < losses[0] - 0.1
        copy = shutil.copytree(folder, tmp_path / name)
        shutil.copy(models["final"], copy / "model.safetensors")
        model = transformers.AutoModelForCausalLM.from_pretrained(copy)
        assert model.lm_head.weight is model.transformer.wte.weight
        loss = model(input_ids=train, labels=train).loss.item()
        assert np.isclose(loss, losses[-1], rtol=1e-5)

"""A trial or a training loop gives back its memory, hooks, threads and handles."""

import gc
import json
import weakref

import numpy as np
import pytest

from dsgd_bench.config.standard.benchmark_forms import FORMS
from dsgd_bench.problems import PROBLEMS
from tests.support import emulated_cuda
from tests.support.processes.rank_jobs import PROGRAMS
from tests.support.processes.user_scripts import run_module
from tests.support.studies.standard_runs import as_options

torch = pytest.importorskip("torch", reason="PyTorch is not installed")

pytestmark = [pytest.mark.slow, pytest.mark.timeout(660)]

WORKLOAD = """
import torch
from dsgd_bench.pytorch import Workload

def make():
    samples = 10_000  # so that the census counts their permutation
    labels = torch.randint(128, [samples])
    data = torch.utils.data.TensorDataset(torch.randn(samples, 128), labels)
    model = torch.nn.Linear(128, 128)
    return Workload(model, data, loss=torch.nn.functional.cross_entropy)
"""


@pytest.mark.ci
def test_an_overlapped_gradient_leaves_no_hook_and_no_parameter():
    problem = PROBLEMS["synthetic"](model="transformer", shrink=64)
    x = problem.initial()
    problem.gradient(x, np.arange(1), np.zeros_like(x), lambda _: None)
    kept = problem._network.views.parameters[0]
    dropped = weakref.ref(problem._network.views.parameters[1])
    assert kept._post_accumulate_grad_hooks
    del problem
    gc.collect()
    assert not kept._post_accumulate_grad_hooks
    assert dropped() is None


@pytest.mark.parametrize(
    ("device", "transport"), [("cpu", "auto"), ("cuda", "auto"), ("cuda", "staged")]
)
def test_every_form_of_the_benchmark_gives_back_all(device, transport, tmp_path):
    reason = emulated_cuda.why_unavailable()
    if device == "cuda" and reason and torch.cuda.device_count() < 2:
        pytest.skip(f"there are fewer than two GPUs, and {reason}")
    workload, machine = tmp_path / "model.py", tmp_path / "machine.toml"
    workload.write_text(WORKLOAD)
    machine.write_text(f'progress = "thread"\ngpu.transport = "{transport}"')
    changes = f"compute.device={device}", "study.repeats=1", "study.budget.steps=3"
    changes += ("benchmark.round_seconds=1000", "slowdown.kind=none,constant")
    command = "run", "standard", f"--workload={workload}:make", "--batch=4"
    command += ("--precision=float32",)
    command += ("--results", tmp_path, "--machine", machine, *as_options(changes))
    module = f"{PROGRAMS}.trial_release"
    run_module(2, module, tmp_path, *command, on_gpus=device == "cuda")

    for rank in range(2):
        lines = (tmp_path / f"census-{rank}").read_text().splitlines()
        counts = dict(map(json.loads, lines))
        kinds = {trial.split()[0].rstrip(",") for trial in counts}
        assert kinds == {form.kind for form in FORMS}
        expected = next(iter(counts.values()))
        assert expected["parameters"] <= 2, "only the plan may keep its model"
        awaits_nccl = device == "cuda"
        for trial, held in counts.items():
            if awaits_nccl and trial.startswith("allreduce"):
                # The job keeps NCCL's communicator and log for its further trials.
                expected |= {name: held[name] for name in ("threads", "files")}
                awaits_nccl = False
            assert held == expected, trial


@pytest.mark.parametrize("device", ["cpu", "cuda"])
def test_repeated_blocks_give_back_all(gpu_job, device):
    gpu_job(2, "loop_release").check(device)

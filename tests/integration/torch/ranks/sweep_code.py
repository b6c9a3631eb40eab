"""A plain loop around the code that a sweep prints, on the batches of its trials.

``python -m MODULE FOLDER`` runs each ``*.py`` of the folder in place of a script's
set-up, and writes the loss of every step of every rank beside it.
"""

import json
import sys
from pathlib import Path
from types import SimpleNamespace

import torch

from dsgd_bench.problems import Batches
from dsgd_bench.pytorch import Workload, get_rank, get_world_size, init_process_group

SAMPLES, BATCH, ACCUMULATION, STEPS = 96, 4, 2, 20


def make():
    torch.manual_seed(0)
    inputs = torch.randn(SAMPLES, 5)
    layers = torch.nn.Linear(5, 8), torch.nn.Tanh(), torch.nn.Linear(8, 1)
    return Workload(
        model=torch.nn.Sequential(*layers),
        train=torch.utils.data.TensorDataset(inputs, inputs.sum(1, keepdim=True)),
        loss=torch.nn.functional.mse_loss,
    )


def run_code(code):
    workload, losses = make(), []
    batches = Batches(
        SimpleNamespace(samples=SAMPLES),
        ranks=get_world_size(),
        rank=get_rank(),
        batch=BATCH,
        accumulation=ACCUMULATION,
    )

    def train(model, optimizer, scheduler):
        for step in range(STEPS):
            optimizer.zero_grad()
            losses.append(0.0)
            for part in range(ACCUMULATION):
                indices = batches.indices(step * ACCUMULATION + part)
                x, y = workload.train[indices.tolist()]
                loss = workload.loss(model(x), y) / ACCUMULATION
                loss.backward()
                losses[-1] += loss.item()
            optimizer.step()
            scheduler.step()

    names = {"torch": torch, "model": workload.model, "train": train}
    exec(code.replace("...", "train(model, optimizer, scheduler)"), names)
    return losses


if __name__ == "__main__":
    init_process_group("gloo")
    for path in sorted(Path(sys.argv[1]).glob("*.py")):
        losses = run_code(path.read_text())
        path.with_suffix(f".{get_rank()}.json").write_text(json.dumps(losses))
    torch.distributed.destroy_process_group()

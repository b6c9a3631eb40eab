"""An ordinary DDP script with a cosine schedule, which gets an answer's changes.

``python -m MODULE FOLDER`` runs the cases of ``cases.json`` on the workloads of
``model.py``, and writes their losses to ``losses.json``.
"""

import json
import runpy
import sys
from pathlib import Path
from types import SimpleNamespace

import torch
from torch.optim.lr_scheduler import CosineAnnealingLR
from torch.utils.data import DataLoader, default_collate

from dsgd_bench.problems.shards import Batches
from tests.integration.torch.ranks.loop_cases import RANK, SIZE, gloo_process_group
from tests.support.manual import import_script


def draw_batches(lines, loader, steps):
    """Yield the indices of the printed sampler's batches, or else of the trial's."""
    samples = len(loader.dataset)
    if "batch_sampler=sampler" in lines.code:
        for epoch in range(steps * SIZE * lines.micro_batch // samples):
            loader.batch_sampler.set_epoch(epoch)
            yield from loader.batch_sampler
        return
    problem = SimpleNamespace(samples=samples, labels=None)
    sizes = {"batch": lines.micro_batch, "accumulation": lines.accumulation}
    batches = Batches(problem, ranks=SIZE, rank=RANK, **sizes)
    for number in range(steps * lines.accumulation):
        yield batches.indices(number).tolist()


def train(project, case, steps):
    """Return the final loss of a training of `steps`."""
    lines = import_script("pasted_lines").PastedLines(case["code"])
    workload = project[case["workload"]]()
    model, data = workload["model"], workload["train"]
    collate = workload.get("collate", default_collate)
    if "model.float()" in lines.code:
        model.float()
    optimizers = project[case["optimizer"]](list(model.named_parameters()), case["lr"])
    schedulers = [CosineAnnealingLR(optimizer, steps) for optimizer in optimizers]

    def run_loop(model, optimizer, loader):
        order = draw_batches(lines, loader, steps)
        batches = DataLoader(data, batch_sampler=order, collate_fn=collate)
        for number, (x, y) in enumerate(batches, 1):
            with lines.accumulating(model, number):
                (workload["loss"](model(x), y) / lines.accumulation).backward()
            if lines.ends_step(number):
                for each in optimizers if lines.keeps_ddp else [optimizer]:
                    each.step()
                    each.zero_grad()
                for scheduler in schedulers:
                    lines.step_scheduler(scheduler, loader)

    # Each parameter has its own bucket, as the layers of a large model do.
    ddp_options = {"find_unused_parameters": True, "bucket_cap_mb": 1e-5}
    lines.execute(run_loop, model, optimizers, data, **ddp_options)
    x, y = collate([data[index] for index in range(len(data))])
    return workload["loss"](model(x), y).item()


def main(folder):
    torch.set_num_threads(1)
    project, losses = runpy.run_path(str(folder / "model.py")), {}
    with gloo_process_group():
        for name, case in json.loads((folder / "cases.json").read_text()).items():
            losses[name] = [train(project, case, steps) for steps in case["steps"]]
    if RANK == 0:
        (folder / "losses.json").write_text(json.dumps(losses))


if __name__ == "__main__":
    main(Path(sys.argv[1]))

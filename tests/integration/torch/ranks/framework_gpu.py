"""Checks of the framework adapters on two GPUs; see `gpus`."""

import logging
import tempfile
from functools import partial
from pathlib import Path

import torch

from dsgd_bench.pytorch import get_rank, init_process_group
from dsgd_bench.pytorch.job import world
from tests.integration.torch.ranks import framework_runs as runs
from tests.integration.torch.ranks import gpus
from tests.integration.torch.ranks.framework_runs import Run, weights

assert_close = partial(
    torch.testing.assert_close, rtol=0, atol=1e-9, check_device=False
)


def check_method(train, folder, *method):
    """Compare a run with a plain loop on the CPU, and with its own resumption."""
    run = Run(folder / "whole", *method, device="cuda")
    saved = list(map(weights, train(run)))
    assert run.model.batches[0]["x"].device == torch.device("cuda", get_rank())
    run.model.batches = [{k: v.cpu() for k, v in b.items()} for b in run.model.batches]
    expected = runs.with_plain_loop(run)
    assert_close(run.model.evaluated, expected)
    assert_close(saved, expected)
    resumed = Run(folder / "resumed", *method, run.folder, device="cuda")
    train(resumed)
    assert_close(weights(resumed.model), expected[-1])


def check_adapter(train):
    fabric = world.connect()
    with tempfile.TemporaryDirectory() as own:
        folder = Path(fabric.gather(own)[0])
        check_method(train, folder / "diloco", "diloco", {"every": 5})
        check_method(train, folder / "overlap", "allreduce", {"overlap_backward": True})
        gossip = Run(folder / "adpsgd", "adpsgd", device="cuda")
        with gpus.measure(1 - get_rank()) as other_gpu:
            saved = list(map(weights, train(gossip)))
        assert_close(saved, gossip.model.evaluated)
        assert not other_gpu.peak_bytes
        fabric.barrier()


if __name__ == "__main__":
    logging.disable(logging.WARNING)
    init_process_group("nccl")
    gpus.main({f.__name__: partial(check_adapter, f) for f in runs.FRAMEWORKS})

"""A plug-in algorithm for the tests of training loops."""

import numpy as np

from dsgd_bench.pytorch import get_rank, get_world_size


def averaged_models(x, worker, *, every: int = 1):
    """Local SGD in an array of its own."""
    y, g = x.copy(), np.zeros_like(x)
    while True:
        yield y
        worker.gradient(y, out=g)
        worker.update(y, g)
        if worker.fabric.ledger.steps % every == every - 1:
            worker.fabric.average(y)


class RankDataset:
    """A dataset whose one sample is the rank and size that its loader process sees."""

    def __len__(self):
        return 1

    def __getitem__(self, index):
        return [get_rank(), get_world_size()]

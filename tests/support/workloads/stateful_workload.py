"""A workload whose module and data set change with every gradient."""

from typing import ClassVar

import numpy as np
import torch

from dsgd_bench.pytorch import Workload


class StatefulModel(torch.nn.Module):
    """Has every kind of state, and lists the batch sizes of its gradients."""

    sizes: ClassVar = []  # the warm-up would restore a list of the instance

    def __init__(self):
        super().__init__()
        self.norm, self.linear = torch.nn.BatchNorm1d(3), torch.nn.Linear(3, 2)
        self.register_buffer("in_place", torch.zeros(1))
        self.register_buffer("assigned", torch.zeros(1))
        self.calls, self.generator = 0, torch.Generator()

    def forward(self, inputs):
        if self.training and torch.is_grad_enabled():
            self.in_place += 1
            self.assigned = self.assigned + 1
            self.calls += 1
            torch.rand(1, generator=self.generator)
            self.sizes.append(len(inputs))
        return self.linear(self.norm(inputs))


class NoisySamples:
    def __init__(self):
        self.generator = np.random.default_rng(0)

    def __len__(self):
        return 128

    def __getitem__(self, index):
        return torch.from_numpy(self.generator.random(3, np.float32)), index % 2


def make():
    loss = torch.nn.functional.cross_entropy
    return Workload(model=StatefulModel(), train=NoisySamples(), loss=loss)

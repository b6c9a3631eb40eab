"""The sizes and properties of a PyTorch problem, which outlive its model and data."""

from typing import Any

from dsgd_bench.problems.base import ProblemExtras


class ProblemOutline(ProblemExtras):
    """The attributes of a `TorchProblem` that planning reads; it cannot compute."""

    def __init__(self, problem: Any) -> None:
        self.samples, self.held = problem.samples, problem.held
        self.dimension, self.dtype = problem.dimension, problem.dtype
        self.data_bytes, self.labels = problem.data_bytes, problem.labels
        self.metric = problem.metric
        self.samples_validation = problem.samples_validation
        self.preprocessing = problem.preprocessing
        self.can_run = problem.can_run
        self.needs_full_batches = problem.needs_full_batches
        self.updates_buffers = problem.updates_buffers
        self.sums_loss = problem.sums_loss

"""Training problems: the loss and gradient of a model stored as one flat vector."""

from dsgd_bench.problems.base import Evaluation, Problem
from dsgd_bench.problems.registry import PROBLEMS, make, settings
from dsgd_bench.problems.registry import make_for as make_for
from dsgd_bench.problems.shards import Batches

__all__ = [
    "PROBLEMS",
    "Batches",
    "Evaluation",
    "Problem",
    "make",
    "settings",
]

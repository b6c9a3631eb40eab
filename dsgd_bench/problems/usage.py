"""The use that a trial makes of a PyTorch model, which limits how it is probed."""

import math
from dataclasses import dataclass, replace
from typing import Self

from dsgd_bench.spec.trial import Trial

PROBE_BATCHES = (2, 32, 96)
"""Batch sizes tried in turn, because a module may need a minimum size for training."""

MAX_PLANNED_PARAMETERS = 50_000_000
"""The largest model that planning runs, which takes about ten times its memory."""


@dataclass(frozen=True)
class Usage:
    """Where and how a model runs.

    Attributes
    ----------
    batch : int
        Samples in one pass of a rank.
    host_precision : str
        ``compute.precision`` on the CPU; a GPU's `Device` has its own.
    runs : bool
        Whether the model may run in this process. Otherwise only its sizes are read.
    trains : bool
        Whether it is trained and evaluated. A benchmark only times its gradients.
    is_marked : bool
        Whether markers overwrite some elements of the model vector.
    max_parameters : float
        A model with more parameters, including frozen ones, does not run here either.
    probes_small_batches : bool
        Whether the probes begin with batches that are smaller than `batch`.
    summarizes_data : bool
        Whether a workload's data are summarized, before a probe can fill its caches.
    """

    batch: int = PROBE_BATCHES[-1]
    host_precision: str = "float32"
    runs: bool = True
    trains: bool = True
    is_marked: bool = False
    max_parameters: float = math.inf
    probes_small_batches: bool = True
    summarizes_data: bool = False

    @classmethod
    def in_trial(cls, trial: Trial) -> Self:
        """Return the usage on the ranks of a trial."""
        on_host = trial.compute.device == "cpu"
        return cls(
            batch=trial.rank_batch,
            host_precision=trial.compute.precision if on_host else "float32",
            trains=trial.trains,
            is_marked=trial.marks_gradients,
        )

    @classmethod
    def in_plan(cls, trial: Trial) -> Self:
        """Return the usage in planning, which is on the CPU, often of a login node."""
        return replace(
            cls.in_trial(trial),
            runs=trial.compute.device == "cpu",
            max_parameters=MAX_PLANNED_PARAMETERS if trial.trains else math.inf,
            summarizes_data=trial.trains,
        )

    @property
    def probe_batches(self) -> list[int]:
        """The `PROBE_BATCHES`, limited to `batch`, and then `batch`."""
        if not self.probes_small_batches:
            return [self.batch]
        return sorted({self.batch, *(min(size, self.batch) for size in PROBE_BATCHES)})

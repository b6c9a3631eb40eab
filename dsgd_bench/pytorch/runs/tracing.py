"""Creation of the trace of a training loop, for the argument ``trace``."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

import torch

from dsgd_bench.pytorch.parameters.model import LocalModel
from dsgd_bench.pytorch.settings import LoopSettings

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric
    from dsgd_bench.pytorch.job.loop_trace import LoopTrace


def create_trace(
    world: "MpiFabric",
    model: LocalModel,
    optimizers: Sequence[torch.optim.Optimizer],
    settings: LoopSettings,
) -> "LoopTrace | None":
    """Create the folder of the run's trace, if the settings ask for one; collective."""
    if settings.trace is None:
        return None
    from dsgd_bench.pytorch.job.loop_trace import LoopSetup, LoopTrace

    parameters, group = model.values, optimizers[0].param_groups[0]
    is_double = any(each.dtype == torch.float64 for each in parameters)
    setup = LoopSetup(
        algorithm=settings.spec,
        model_bytes=sum(each.numel() * each.element_size() for each in parameters),
        dtype="float64" if is_double else "float32",
        optimizer=" and ".join(type(each).__name__ for each in optimizers),
        lr=float(group.get("initial_lr", group.get("lr")) or 0.0),
        sources=dict(settings.sources),
        ranks_per_worker=settings.ranks_per_worker,
    )
    return LoopTrace(settings.trace, world, setup)

"""The loops of the case ``gpu`` of ``bench loop``: plain, with DDP and wrapped.

The rows run one after the other, because each needs the GPU's memory to itself.
"""

import gc
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, cast

import numpy as np
import torch
from torch import distributed, nn

from dsgd_bench import arrays
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.arrays.gpu_platforms import driver_platform, likely_platform
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.problems.pytorch.memory import is_out_of_memory
from dsgd_bench.pytorch import DistributedOptimizer, get_local_rank, init_process_group
from dsgd_bench.tools.bench import torch_loops
from dsgd_bench.tools.bench.loop_gpus import (
    DDP,
    PLAIN,
    SAMPLE_STEPS,
    VARIANTS,
    GpuResult,
)
from dsgd_bench.tools.bench.loop_pairs import ModelShape
from dsgd_bench.tools.bench.options import BenchmarkOptions
from dsgd_bench.tools.bench.timing import time_interleaved

SHAPE = ModelShape(16)

SETUP = (
    f"{SHAPE.layers} linear layers, bfloat16 autocast, momentum SGD, "
    f"PyTorch {torch.__version__}"
)

LEARNING_RATE = 1e-6
"""Small enough for second-order terms to vanish. The check therefore needs float64."""


def select_gpu(fabric: Fabric) -> str:
    """Give this rank a GPU of its own, and return its name; collective."""
    node = fabric.nodes()[fabric.rank]
    if not torch.cuda.is_available():
        platform = driver_platform() or likely_platform()
        raise ConfigError(
            f"the case gpu needs GPUs, but PyTorch {torch.__version__} finds none on "
            f"{node}: check {platform.monitor}, and install a {platform.name} build of "
            "PyTorch"
        )
    index = get_local_rank() % torch.cuda.device_count()
    torch.cuda.set_device(index)
    gpus = len(set(fabric.gather((node, arrays.get_device("cuda", index).identifier))))
    if gpus < fabric.size:
        raise ConfigError(
            f"{likely_platform().collectives} needs a GPU for each of the "
            f"{fabric.size} ranks, but they have {gpus} in all: lower -n, or add nodes "
            "with --machine"
        )
    return str(torch.cuda.get_device_name())


def measure_rows(
    fabric: Fabric,
    variants: Sequence[str],
    nbytes: int,
    batch: int,
    options: BenchmarkOptions,
) -> dict[str, GpuResult]:
    """Time plain PyTorch, DDP and the variants, and check the latter; collective."""
    init_process_group("nccl")
    results, expected = {}, _train_briefly(fabric, DDP, nbytes)
    for name in dict.fromkeys((PLAIN, DDP, *variants)):
        results[name] = _time_row(fabric, name, nbytes, batch, options)
        if name in VARIANTS:
            error = _train_briefly(fabric, name, nbytes) - expected
            distances = fabric.gather(float(error.norm() / expected.norm()))
            results[name] = replace(results[name], difference=float(np.max(distances)))
    distributed.destroy_process_group()
    return results


@contextmanager
def _wrapped(
    name: str, model: nn.Module, momentum: float = 0.9
) -> Iterator[tuple[nn.Module, torch_loops.Optimizer]]:
    """Provide a row's model and optimizer on the GPU."""
    sgd = torch.optim.SGD(model.cuda().parameters(), LEARNING_RATE, momentum)
    if variant := VARIANTS.get(name):
        options = {**variant.settings, "overlap_backward": variant.overlaps}
        with DistributedOptimizer(
            model, sgd, variant.algorithm, **options
        ) as optimizer:
            yield model, optimizer
    else:
        yield torch_loops.make_ddp(model) if name == DDP else model, sgd


def _make_batch(model: nn.Module, rows: int, seed: int) -> torch.Tensor:
    weight, stream = next(model.parameters()), torch.Generator().manual_seed(seed)
    return torch.randn(rows, weight.shape[1], generator=stream).to(weight)


def _take_steps(
    model: nn.Module, optimizer: torch_loops.Optimizer, inputs: torch.Tensor
) -> None:
    for _ in range(SAMPLE_STEPS):
        optimizer.zero_grad()
        with torch.autocast("cuda", torch.bfloat16):  # it leaves float64 alone
            loss = model(inputs).square().mean()
        loss.backward()
        optimizer.step()
    torch.cuda.current_stream().synchronize()


def _flatten(model: nn.Module) -> torch.Tensor:
    return torch.cat([each.detach().cpu().flatten() for each in model.parameters()])


def _train_briefly(fabric: Fabric, name: str, nbytes: int) -> torch.Tensor:
    """Return the change of this rank's model if it is exact, or else of the average."""
    model = torch_loops.make_model(nbytes, SHAPE, "float64")
    initial = _flatten(model)
    with _wrapped(name, model, momentum=0.0) as row:
        _take_steps(*row, _make_batch(model, torch_loops.BATCH, fabric.rank))
        if name == DDP or VARIANTS[name].is_exact:
            return _flatten(model) - initial
    return _flatten(model) - initial


def _time_row(
    fabric: Fabric, name: str, nbytes: int, batch: int, options: BenchmarkOptions
) -> GpuResult:
    from dsgd_bench.arrays import cuda

    gc.collect()
    gpu = cuda.Gpu(torch.cuda.current_device())
    gpu.free_unused_memory()
    torch.cuda.reset_peak_memory_stats()
    held, model = torch.cuda.memory_allocated(), torch_loops.make_model(nbytes, SHAPE)
    try:
        with cuda.AllocationTracker() as vectors, _wrapped(name, model) as row:
            inputs, transport = (
                _make_batch(model, batch, fabric.rank),
                _transport(name, row[1]),
            )
            sample = {name: lambda: _take_steps(*row, inputs)}
            times = time_interleaved(fabric, dict(sample), options)[name]
    except (RuntimeError, MemoryError) as error:
        if not is_out_of_memory(error):
            raise
        raise ConfigError(
            f"{name} does not fit in the GPU's memory: lower --size or --batch"
        ) from None
    peak = torch.cuda.max_memory_allocated() - held + vectors.peak
    seconds = [each / SAMPLE_STEPS for each in times]
    return GpuResult(seconds, fabric.agree(peak, max), transport)


def _transport(name: str, optimizer: torch_loops.Optimizer) -> str:
    """Return the path that a row's running optimizer has chosen for its traffic."""
    if name not in VARIANTS:
        return str(distributed.get_backend()) if name == DDP else "-"
    fabric, facts = (
        cast(Any, optimizer)._run._fabric,
        ALGORITHMS[VARIANTS[name].algorithm],
    )
    if facts.traffic == "all-reduce" and fabric.collectives.library == "nccl":
        network = fabric.collectives.network.replace(" ", "-")
        return f"nccl/{network}" if len(set(fabric.nodes())) > 1 else "nccl"
    transport = fabric.transport
    return str(transport.messages if facts.end_together else transport.windows)

"""An algorithm timed beside PyTorch's form of it, in the fastest configuration."""

import math
from collections.abc import Callable
from copy import deepcopy
from dataclasses import replace
from functools import partial
from typing import Any, TypeAlias

import torch
from torch import distributed, nn
from torch.distributed.algorithms.ddp_comm_hooks import default_hooks, powerSGD_hook
from torch.distributed.algorithms.model_averaging.averagers import PeriodicModelAverager
from torch.distributed.optim import PostLocalSGDOptimizer

from dsgd_bench.analysis.stats.medians import median
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.pytorch import DistributedOptimizer
from dsgd_bench.spec.argument_types import MIB
from dsgd_bench.tools.bench.loop_pairs import (
    POWERSGD_RANK,
    ModelShape,
    Pair,
    PairResult,
)
from dsgd_bench.tools.bench.options import BenchmarkOptions
from dsgd_bench.tools.bench.timing import time_interleaved
from dsgd_bench.tools.bench.torch_loops import Optimizer, make_ddp, make_sgd, make_step

SETUP_STEPS = 2
"""DDP forms its buckets in the first two steps, and PowerSGD begins after them."""

MIN_SEARCH_SAMPLES = 3
"""Samples of each configuration, unless a third of the iterations is more."""

HOPELESS_RATIO = 1.5
"""The search ends when two configurations in a row exceed the best by this factor."""

Training: TypeAlias = tuple[nn.Module, Optimizer]
Configuration: TypeAlias = Callable[[nn.Module], Training]


def time_pair(
    fabric: Fabric,
    pair: Pair,
    model: nn.Module,
    shape: ModelShape,
    options: BenchmarkOptions,
) -> PairResult:
    """Find the peer's best configuration, and time it beside the algorithm; collective.

    Both sides train copies of `model`. The samples of the search are not reused, since
    the least of several medians is biased.
    """
    configurations = _configurations(pair, model, shape)
    setup = math.ceil(SETUP_STEPS / pair.period)
    count = max(MIN_SEARCH_SAMPLES, options.iterations // 3)
    brief = replace(options, iterations=count, warm_up=setup)
    search: dict[str, float] = {}
    for name, wrap in configurations.items() if len(configurations) > 1 else ():
        (seconds,) = _time_steps(fabric, pair, [wrap(deepcopy(model))], brief)
        search[name] = median(seconds)
        if min(list(search.values())[-2:]) > HOPELESS_RATIO * min(search.values()):
            break
    best = min(configurations, key=lambda name: search.get(name, math.inf))
    own, other = deepcopy(model), deepcopy(model)
    peer = configurations[best](other)
    warm_up = max(setup, math.ceil(options.warm_up / pair.period))
    optimizer = DistributedOptimizer(
        own, make_sgd(own), pair.algorithm, **pair.settings
    )
    with optimizer:
        seconds, peer_seconds = _time_steps(
            fabric, pair, [(own, optimizer), peer], replace(options, warm_up=warm_up)
        )
    difference = fabric.agree(_largest_difference(own, other), max)
    return PairResult(search, seconds, peer_seconds, difference)


def _time_steps(
    fabric: Fabric, pair: Pair, trainings: list[Training], options: BenchmarkOptions
) -> list[list[float]]:
    """Return interleaved seconds per step, each the mean of one period."""

    def run_period(step: Callable[[], None]) -> None:
        for _ in range(pair.period):
            step()

    variants: dict[str, Callable[[], object]] = {
        str(index): partial(run_period, make_step(*training, seed=fabric.rank))
        for index, training in enumerate(trainings)
    }
    samples = time_interleaved(fabric, variants, options).values()
    return [[seconds / pair.period for seconds in series] for series in samples]


def _largest_difference(first: nn.Module, second: nn.Module) -> float:
    pairs = zip(first.parameters(), second.parameters(), strict=True)
    return float(torch.stack([(a.data - b.data).abs().max() for a, b in pairs]).max())


def _configurations(
    pair: Pair, model: nn.Module, shape: ModelShape
) -> dict[str, Configuration]:
    """Return the configurations of the peer, named by their bucket sizes."""
    if pair.peer == "post-local":
        return {"-": partial(_post_local, period=pair.period)}
    nbytes = sum(parameter.nbytes for parameter in model.parameters())
    hooks: dict[str, dict[str, Callable[[Any], None]]] = {
        "ddp": {"": lambda _: None},
        "ddp-fp16": {"": _add_fp16_hook},
        "ddp-powersgd": {
            "": partial(_add_powersgd_hook, batched=False),
            "+batched": partial(_add_powersgd_hook, batched=True),
        },
    }
    return {
        f"{nbytes / count / MIB:.3g}MiB{suffix}": partial(_ddp, nbytes // count, hook)
        for count in shape.bucket_counts()
        for suffix, hook in hooks[pair.peer].items()
    }


def _ddp(nbytes: int, add_hook: Callable[[Any], None], model: nn.Module) -> Training:
    wrapped = make_ddp(model, bucket_cap_mb=nbytes / MIB)
    add_hook(wrapped)
    return wrapped, make_sgd(model)


def _add_fp16_hook(ddp: Any) -> None:
    ddp.register_comm_hook(None, default_hooks.fp16_compress_hook)


def _add_powersgd_hook(ddp: Any, *, batched: bool) -> None:
    """Compress the same matrices as `powersgd` does, one bucket after the other.

    The hook starts all-reduces in callbacks, and waits for them there. Two buckets in
    flight would occupy both threads of gloo, or differ in their order between ranks.
    """
    pending: list[torch.futures.Future[torch.Tensor]] = []

    def hook(
        state: powerSGD_hook.PowerSGDState, bucket: distributed.GradBucket
    ) -> torch.futures.Future[torch.Tensor]:
        if pending:
            pending.pop().wait()
        pending.append(powerSGD_hook.powerSGD_hook(state, bucket))
        return pending[0]

    state = powerSGD_hook.PowerSGDState(
        None,
        matrix_approximation_rank=POWERSGD_RANK,
        start_powerSGD_iter=SETUP_STEPS,
        min_compression_rate=1,
        batch_tensors_with_same_shape=batched,
    )
    ddp.register_comm_hook(state, hook)


def _post_local(model: nn.Module, period: int) -> Training:
    """Return the local phase of post-local SGD, in which DDP would only add copies."""
    averager = PeriodicModelAverager(period, warmup_steps=period - 1)
    return model, PostLocalSGDOptimizer(make_sgd(model), averager)

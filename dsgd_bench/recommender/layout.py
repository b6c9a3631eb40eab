"""Layout of a model on GPUs: the memory check, and FSDP sharding within a worker."""

import math
from collections.abc import Iterator
from dataclasses import dataclass, replace

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config.conditions import (
    Conditions,
    has_estimated_gradient_time,
    with_inter_node_link,
)
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.virtual.network import Interconnect, exposed_seconds
from dsgd_bench.pytorch import gpu_memory
from dsgd_bench.spec import model_size
from dsgd_bench.spec.model_size import DEFAULT_GPU, TRAINING_BYTES, Gpu
from dsgd_bench.spec.network import PRESET_SOURCES, AllReduceSpec, NetworkSpec
from dsgd_bench.spec.trial import AlgorithmSpec, SlowLinksSpec, Trial
from dsgd_bench.trial.worker import FORWARD_FRACTION

ACTIVATION_SHARE = 0.2
"""Assumed share of a GPU's memory for activations and FSDP's gathered layers."""


@dataclass(frozen=True)
class Layout:
    """The placement of a model's training state on the GPUs.

    Attributes
    ----------
    workers, ranks_per_worker : int
        Number of workers, and of GPUs in each. With sharding they may differ from those
        of the `Conditions`; the global batch does not.
    nodes_per_worker : int
        Number of nodes that a worker spans.
    is_sharded : bool
        Whether each GPU holds only its part of the state, as with FSDP.
    parameters : int
        Number of parameters; 0 if only the size in bytes is known.
    gpu : Gpu or None
        The GPU whose memory was checked; None if a worker may be a whole site.
    state_bytes : int
        Bytes of the weights, gradients, AdamW state, master copy and the algorithm's
        own copies, before sharding.
    """

    workers: int
    ranks_per_worker: int = 1
    nodes_per_worker: int = 1
    is_sharded: bool = False
    parameters: int = 0
    gpu: Gpu | None = None
    state_bytes: int = 0

    @property
    def note(self) -> str:
        """One sentence on the sharding; empty if the model is not sharded."""
        if not self.is_sharded or self.gpu is None:
            return ""
        gpus, nodes = self.ranks_per_worker, self.nodes_per_worker
        if self.workers == 1:
            where = f"all {gpus} GPUs"
        else:
            span = f" on {nodes} nodes" if nodes > 1 else ""
            where = f"the {gpus} GPUs{span} of each of {self.workers} workers"
        return (
            f"The training state of {self.state_bytes / 1e9:,.0f} GB does not fit one "
            f"{_describe(self.gpu)}, so it is sharded as in FSDP over {where}."
        )

    @property
    def shards(self) -> int:
        """Number of GPUs that share a pass over the model; for a site, the fewest."""
        if self.gpu is None:
            return max(1, _gpus_needed(self.parameters * TRAINING_BYTES, DEFAULT_GPU))
        return self.ranks_per_worker if self.is_sharded else 1


def known_gpu(conditions: Conditions) -> Gpu | None:
    """Return the GPU of a GPU preset, or the one that the gradient time assumes.

    With `ranks` alone a worker may be a whole site, so no GPU is known.
    """
    parameters, profile = conditions.parameters, conditions.profile
    if not parameters or not conditions.gpus_per_node:
        return None
    is_known = profile in PRESET_SOURCES or has_estimated_gradient_time(conditions)
    return model_size.assumed_gpu(profile) if is_known else None


def choose(conditions: Conditions, algorithm: AlgorithmSpec | None = None) -> Layout:
    """Return the layout with the smallest workers that hold the training state.

    Without `algorithm` it is the layout of AllReduce-SGD, which may be one worker of
    all GPUs. Any other algorithm needs two workers.

    Raises
    ------
    ConfigError
        If the state does not fit, even if it is sharded.
    """
    parameters, gpu = conditions.parameters or 0, known_gpu(conditions)
    group = conditions.group_size
    state = parameters * _peak_bytes(algorithm, conditions.workers, is_replicated=False)
    whole = _peak_bytes(algorithm, conditions.workers, is_replicated=group > 1)
    replicated = Layout(conditions.workers, group, 1, False, parameters, gpu, state)
    if gpu is None or _gpus_needed(parameters * whole, gpu) == 1:
        return replicated
    if (needed := _gpus_needed(state, gpu)) == 1:  # only a group's own vectors overflow
        replicated = replace(replicated, state_bytes=parameters * whole)
    fewest_workers = 2 if algorithm else 1
    for size in _worker_sizes(conditions):
        if size >= needed and conditions.ranks // size >= fewest_workers:
            return _sharded(replicated, size, conditions)
    nodes = math.ceil(needed / (conditions.gpus_per_node or 1))
    subject, remedy = "training", f"{nodes} nodes"
    if algorithm:
        subject = f"each of two workers of {algorithm.kind}"
        remedy = f"a multiple of {nodes} nodes, at least {2 * nodes},"
    raise ConfigError(
        f"a model of {model_size.format_parameters(parameters)} parameters does not "
        f"fit on {conditions.ranks} GPUs, even if sharded: {subject} needs "
        f"{state / 1e9:,.0f} GB, or {needed} x {_describe(gpu)}: use {remedy} or a "
        "smaller model"
    )


def baseline_layouts(conditions: Conditions) -> list[Layout]:
    """Return the layouts of AllReduce-SGD: DDP, or else HSDP and FSDP over all GPUs.

    Raises
    ------
    ConfigError
        If the model fits nowhere.
    """
    smallest = choose(conditions)
    if not smallest.is_sharded or smallest.workers == 1:
        return [smallest]
    return [smallest, _sharded(smallest, conditions.ranks, conditions)]


def _sharded(layout: Layout, size: int, conditions: Conditions) -> Layout:
    return replace(
        layout,
        workers=conditions.ranks // size,
        ranks_per_worker=size,
        nodes_per_worker=math.ceil(size / (conditions.gpus_per_node or 1)),
        is_sharded=True,
    )


def _describe(gpu: Gpu) -> str:
    return (
        f"{gpu.name} ({gpu.memory / 1e9:g} GB, with {100 * ACTIVATION_SHARE:g} % kept "
        "for activations)"
    )


def _gpus_needed(state_bytes: float, gpu: Gpu) -> int:
    return math.ceil(state_bytes / ((1 - ACTIVATION_SHARE) * gpu.memory))


def _peak_bytes(
    spec: AlgorithmSpec | None, workers: int, *, is_replicated: bool
) -> int:
    """Return the bytes per parameter of a training loop, or else of plain PyTorch."""
    if spec is None:
        return TRAINING_BYTES
    algorithm = ALGORITHMS[spec.kind]
    setup = algorithm.setup(spec.settings, workers)
    return math.ceil(
        gpu_memory.peak_bytes(algorithm, setup, is_replicated=is_replicated)
    )


def _worker_sizes(conditions: Conditions) -> Iterator[int]:
    """Yield the sizes of equal workers that divide a node or consist of whole nodes."""
    gpus, ranks = conditions.gpus_per_node or 1, conditions.ranks
    for size in range(conditions.group_size, ranks + 1, conditions.group_size):
        if not ranks % size and not (gpus % size and size % gpus):
            yield size


def between_workers(trial: Trial, network: NetworkSpec, layout: Layout) -> Trial:
    """Return a trial of sharded workers with each of them as a single rank.

    Every GPU exchanges its own shard, so the NICs of a worker's nodes add up.
    """
    nodes, link, links = (
        layout.nodes_per_worker,
        network.inter_node,
        trial.slowdown.links,
    )
    link = structs.replace(link, bandwidth=link.bandwidth * nodes)
    network = structs.replace(
        with_inter_node_link(network, link),
        ranks_per_node=max(1, network.ranks_per_node // layout.ranks_per_worker),
    )
    slow = tuple(sorted({rank // nodes for rank in links.ranks}))
    links = structs.replace(links, ranks=slow, bandwidth=links.bandwidth * nodes)
    slowdown = structs.replace(trial.slowdown, links=links)
    return structs.replace(
        trial, ranks_per_worker=1, network=network, slowdown=slowdown
    )


def all_gather_seconds(
    network: NetworkSpec, layout: Layout, slow: SlowLinksSpec | None = None
) -> float:
    """Return the time of FSDP's all-gather of all layers, or of its reduce-scatter.

    Each is half an all-reduce over the worker's GPUs, without in-network reduction.
    """
    allreduce = structs.replace(network.allreduce, intra_node_speedup=1.0)
    if layout.nodes_per_worker == 1:  # measured limits are those between nodes
        allreduce = AllReduceSpec(allreduce.algorithm)
    spec = structs.replace(network, allreduce=allreduce, wire_bytes=0)
    layers, _ = model_size.transformer_layers(layout.parameters)
    group = Interconnect(spec, layout.ranks_per_worker, slow=slow)
    group.collective("all-reduce", 0.0, 0, -math.inf)  # completes the one-time setup
    seconds = group.collective("all-reduce", network.wire_bytes / layers, 0, 0.0)
    return layers * sum(seconds) / 2


def sharding_seconds(layout: Layout, all_gather: float, gradient: float) -> float:
    """Return the time that FSDP adds to a gradient of `gradient` seconds.

    The forward pass overlaps layer by layer with an all-gather, and the backward pass
    with another one and with the reduce-scatter.
    """
    layers, _ = model_size.transformer_layers(layout.parameters)
    forward = FORWARD_FRACTION * gradient
    return exposed_seconds(all_gather, forward, layers) + exposed_seconds(
        2 * all_gather, gradient - forward, layers
    )

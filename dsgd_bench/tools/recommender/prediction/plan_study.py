"""A plan in the terms of a study: its keys, and trials that take its step time."""

import math
import zlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from msgspec import structs

from dsgd_bench.algorithms.facts import evaluate_amount
from dsgd_bench.config import to_toml
from dsgd_bench.config.study import read_study
from dsgd_bench.config.sweep import Table
from dsgd_bench.errors import TraceError
from dsgd_bench.exchanges.codecs import FLOAT32_BYTES
from dsgd_bench.exchanges.collective.low_rank_allreduce import sent_fraction
from dsgd_bench.io import files
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.spec.network import LinkSpec, NetworkSpec
from dsgd_bench.spec.trial import Study
from dsgd_bench.tools.recommender.prediction import step_time
from dsgd_bench.tools.recommender.prediction.cluster import Cluster
from dsgd_bench.tools.recommender.prediction.plan import Plan, PlanMethod
from dsgd_bench.tools.recommender.prediction.prediction import Prediction
from dsgd_bench.tools.recommender.timing.compression import codec_of
from dsgd_bench.tools.sample_factors.entries import complete_settings

SIMULATED_DIMENSION = 4096
"""Elements of the dummy model whose messages have the real model's size."""

MAX_DIMENSION, LAYERS = 10**9, 8
"""The most elements of a dummy model, and its layers."""

REPEATS, MIN_STEPS = 3, 30
"""Repeats, and least steps per worker, of a timing study."""

MAX_OVERLAPPED_PASSES = 2
"""A study overlaps an all-reduce with the whole backward pass, and a plan only with the
last micro-batch. With more of them, a study without overlap is closer to the plan."""

HEADER = """\
# Written by dsgd-bench recommend: the step time of {name} on {ranks},
# which is predicted to be {seconds:.3g} s. The model is a dummy of up to 4 GB.
# Gradient times and slowdowns are emulated as in the simulation; the network is real.
# Remove [slowdown] if the machine has these stragglers or slow links by itself.
{note}"""

SHARDING_NOTE = """\
# A study does not shard, so its transfers within and between workers are not FSDP's.
"""

LOW_RANK_NOTE = """\
# The dummy is one matrix, so its factors are smaller than those of a model of layers.
"""


def study_settings(
    cluster: Cluster, plan: Plan, workload: Study | None
) -> dict[str, Any]:
    """Return a plan's algorithm settings, ranks and batch, by study key.

    The batch is in the samples of the user's `workload`, or else in sequences.
    """
    method, batch = plan.method, plan.batch
    samples = batch.sequences * batch.accumulation
    if workload is not None:
        gradients = (
            _gradient_seconds(cluster, plan) / cluster.conditions.gradient_seconds
        )
        samples = max(1, round(gradients * workload.trials[0].rank_batch))
    settings = method.settings
    if dtype := method.loop_settings.get("communication_dtype"):
        settings["communication_dtype"] = dtype
    return {f"algorithm.{key}": value for key, value in settings.items()} | {
        "study.ranks": plan.layout.ranks,
        "study.ranks_per_worker": plan.layout.ranks_per_worker,
        "problem.batch": samples,
    }


def write_timing_study(cluster: Cluster, prediction: Prediction, folder: Path) -> Path:
    """Write the study that measures a plan's step time on MPI.

    Raises
    ------
    TraceError
        If the file cannot be written.
    """
    plan, ranks = prediction.plan, prediction.plan.layout.ranks
    nbytes = _float32_bytes(cluster, plan.method)
    header = HEADER.format(
        name=prediction.name,
        ranks=pluralize(ranks, "rank"),
        seconds=prediction.state.step_seconds,
        note=SHARDING_NOTE * plan.layout.is_sharded
        + LOW_RANK_NOTE * (plan.method.algorithm.compression == "low-rank"),
    )
    text = f"{header}\n{to_toml.format_tables(_tables(cluster, plan, nbytes))}"
    return write_study(folder, f"confirm-timing-{prediction.kind}", text)


def write_study(results: Path, name: str, text: str) -> Path:
    """Write a study file, unless it exists: the user may have edited it."""
    path = results / f"{name}-{zlib.crc32(text.encode()):08x}.toml"
    try:
        if not path.exists():
            files.write_text(path, text)
    except OSError as error:
        raise TraceError(
            f"cannot write {path} ({error.strerror}): choose another results folder"
        ) from None
    return path


def simulated_timing_study(cluster: Cluster, plans: Sequence[Plan]) -> Study:
    """Return the study that simulates the first steps of each plan."""
    trials = []
    for plan in plans:
        method = plan.method
        # The gradient time includes the work within a worker.
        added, _ = cluster.seconds_within(plan.layout, plan.batch)
        added += step_time.payload_of(cluster, method).seconds / method.setup.every
        tables = _tables(cluster, plan, SIMULATED_DIMENSION * FLOAT32_BYTES, added)
        (trial,) = read_study(tables, {"study.repeats": 1}).trials
        trials.append(structs.replace(trial, network=_network(cluster, plan)))
    return Study("recommend-timing", Path("recommend-timing"), tuple(trials))


def _network(cluster: Cluster, plan: Plan) -> NetworkSpec:
    """Return the plan's network, on which the dummy model has the plan's messages."""
    method, size = plan.method, plan.layout.ranks_per_worker
    network = structs.replace(
        step_time.network_of(cluster, plan), wire_bytes=_float32_bytes(cluster, method)
    )
    if method.algorithm.compression == "low-rank":
        wire_bytes = step_time.payload_of(cluster, method).wire_bytes
        r = complete_settings(method.algorithm, method.exchange.settings)["r"]
        network = _with_factors_of(wire_bytes, r, network)
    if size == 1:
        return network
    per_node = size * network.ranks_per_node
    return structs.replace(network, ranks_per_node=per_node, intra_node=LinkSpec())


def _with_factors_of(nbytes: float, r: int, network: NetworkSpec) -> NetworkSpec:
    """Return a network on which the dummy model's factors of rank `r` have `nbytes`.

    The dummy is one square matrix, whose factors grow with the root of its size. It
    must therefore be larger than a model of layers, without slowing the updates.
    """
    dummy = SIMULATED_DIMENSION * FLOAT32_BYTES
    factors = dummy * sent_fraction([(SIMULATED_DIMENSION,)], r, by_layer=False)
    size = round(dummy * (nbytes / factors) ** 2)
    growth, update = size / network.wire_bytes, network.update
    update = structs.replace(
        update, rate=growth * update.rate, busy_rate=growth * update.busy_rate
    )
    return structs.replace(network, wire_bytes=size, update=update)


def _float32_bytes(cluster: Cluster, method: PlanMethod) -> int:
    """Return the size of a float32 model that has the messages of a method."""
    if method.algorithm.compression or codec_of(method.exchange.spec) != "none":
        return cluster.model.trainable * FLOAT32_BYTES
    return math.ceil(step_time.payload_of(cluster, method).model_bytes)


def _gradient_seconds(cluster: Cluster, plan: Plan) -> float:
    return plan.batch.tokens * cluster.length.seconds_per_token


def _tables(cluster: Cluster, plan: Plan, nbytes: int, added: float = 0.0) -> Table:
    """Return a timing study; no straggler prolongs the `added` seconds of a step."""
    layout, batch, compute = plan.layout, plan.batch, cluster.template.compute
    gradient = _gradient_seconds(cluster, plan)
    share = gradient / (gradient + added)
    algorithm = _algorithm_table(plan)
    dimension = min(math.ceil(nbytes / FLOAT32_BYTES), MAX_DIMENSION)
    return {
        "study": {
            "ranks": layout.ranks,
            "ranks_per_worker": layout.ranks_per_worker,
            "repeats": REPEATS,
            "budget": {"steps": max(MIN_STEPS, 2 * algorithm.get("every", 1))},
        },
        "problem": {
            "kind": "message",
            "dimension": dimension,
            "layers": min(LAYERS, dimension),
            "batch": batch.sequences,
        },
        "algorithm": [algorithm],
        "compute": {
            "mode": "emulated",
            "seconds": gradient + added,
            "distribution": compute.distribution,
            "variation": share * compute.variation / math.sqrt(batch.accumulation),
        },
        "slowdown": cluster.slowdown_table(layout, share),
        "measure": {"snapshots": 3},
    }


def _algorithm_table(plan: Plan) -> Table:
    method = plan.method
    overlaps = method.overlaps and plan.batch.accumulation <= MAX_OVERLAPPED_PASSES
    if method.is_baseline and overlaps and plan.layout.workers > 1:
        return {"kind": method.exchange.kind, **method.exchange.settings}
    settings = method.settings
    if evaluate_amount(method.algorithm.warm_up, method.setup):
        settings["warmup"] = 1  # the plan's step time is that after the warm-up
    return {"kind": method.candidate.kind, **settings}

"""The CPU time of simulated searches, and the conditions that can share one."""

import math
from collections.abc import Hashable, Iterable, Mapping
from typing import TYPE_CHECKING, Any

from dsgd_bench.algorithms.facts import Facts
from dsgd_bench.spec import communication
from dsgd_bench.spec.tuning import MAX_CHECKED_SEEDS, TuneSpec

if TYPE_CHECKING:
    from dsgd_bench.analysis.metrics.run_record import RunMetrics

RUN_SECONDS = 0.03
"""CPU time to set up a simulated run."""

STEP_SECONDS, SECONDS_PER_BYTE = 2.5e-4, 1e-9
"""CPU time to simulate one step of one rank, and its part per byte of the model."""

TRANSFER_SECONDS = 8e-5
"""Further CPU time of a step for each bucket, or each peer that it sends to."""

COLLECTIVE_TRANSFERS = 4
"""Cost in transfers of a step whose collectives reach all ranks, however many."""

DELAY_KINDS = ("transient", "heavy-tailed")
"""The slowdowns that delay single gradients at random."""

GRADIENT_SECONDS, TORCH_GRADIENT_SECONDS = 5e-5, 6e-4
"""CPU time of a small model's gradient, for results that did not measure it."""

MAX_PADDED_RATIO = 1.2
"""A gradient that takes more than this multiple of its emulated time was not padded."""

RUNS_PER_CANDIDATE_SEED = 1.2
"""Mean number of runs per candidate and seed, since weak candidates stop early."""

USED_BUDGET = 0.45
"""Mean fraction of the budget after which a run of a search ends."""

TIMING_KEYS = ("algorithm.every", "algorithm.density", "algorithm.r", "budget.seconds")
"""Settings with which the best choice depends on the duration of a step."""


def estimate_step_overhead(
    settings: Mapping[str, Any], facts: Facts | None, model_bytes: int
) -> float:
    """Return the CPU time of one simulated step of one rank, without its gradient."""
    transfers = 0.0
    if facts is not None and "eventually-identical" in facts.traits:
        if facts.synchronous:  # its messages travel as collectives
            transfers = min(settings["ranks"] - 1, COLLECTIVE_TRANSFERS)
        else:
            transfers = _count_broadcast_transfers(settings, model_bytes)
    elif isinstance(buckets := settings.get("algorithm.buckets"), int):
        transfers = buckets
    return STEP_SECONDS + TRANSFER_SECONDS * transfers + SECONDS_PER_BYTE * model_bytes


def _count_broadcast_transfers(settings: Mapping[str, Any], model_bytes: int) -> float:
    """Return the cost of a step in transfers, if each rank sends to all, as in DASGD.

    Saturated links hold back most messages. That saves little under random delays: the
    flows then end one by one, and each end changes the rates of all other flows.
    """
    ranks = settings["ranks"]
    messages: float = (ranks - 1) / (settings.get("algorithm.every", 1) or ranks)
    capacity = _count_messages_per_step(settings, model_bytes)
    if messages <= capacity:
        return messages
    has_delays = settings.get("slowdown.kind") in DELAY_KINDS
    if has_delays and settings.get("network.model") == "flows":
        return capacity + float(ranks - 1)
    return capacity


def _count_messages_per_step(settings: Mapping[str, Any], model_bytes: int) -> float:
    """Return the models that a rank's link carries during a step; may be infinite."""
    seconds = settings.get("compute.seconds", 0.0)
    seconds *= settings.get("compute.accumulation", 1)
    node_bandwidth = settings.get("network.inter_node.bandwidth", 0.0)
    node_bandwidth *= settings.get("network.rails", 1)
    bandwidth = node_bandwidth / (settings.get("network.ranks_per_node") or 1)
    bandwidth = settings.get("slowdown.links.bandwidth") or bandwidth
    wire_bytes = settings.get("network.wire_bytes") or model_bytes
    bits = 32 * settings.get("compute.parameters", 0) or 8 * wire_bytes
    dtype = {communication.KEY: settings.get(f"algorithm.{communication.KEY}")}
    bits *= communication.sent_fraction(dtype, communication.FULL_PRECISION)
    if not (seconds and bandwidth and bits):
        return math.inf
    return float(seconds * bandwidth / bits)


def identify_search(settings: Mapping[str, Any], facts: Facts | None) -> Hashable:
    """Return a key that is equal for the trials that can share a search.

    A synchronous algorithm takes the same steps under any slowdown, so its best
    optimizer is the same. That does not hold if it has any of `TIMING_KEYS`.
    """
    ignored: tuple[str, ...] = ("seed", "repeat")
    is_fixed = facts is not None and facts.synchronous and not facts.balances
    if is_fixed and not any(map(settings.get, TIMING_KEYS)):
        ignored += ("slowdown.",)
    return tuple(
        (key, repr(value))
        for key, value in sorted(settings.items())
        if not key.startswith(ignored) or key.startswith("slowdown.links.")
    )


def count_budgets(candidates: int, seeds: int, checked_seeds: int) -> float:
    """Return the work of a search, in trials that use their whole budget."""
    runs = RUNS_PER_CANDIDATE_SEED * candidates * seeds + 2 * checked_seeds
    return USED_BUDGET * runs


def _read_gradient_seconds(run: "RunMetrics") -> float:
    """Return the time of one micro-batch's gradient, as measured if possible."""
    recorded = run.provenance.get("gradient_cpu_seconds")
    if isinstance(recorded, float) and 0 < recorded < math.inf:
        return recorded
    settings = run.trial.factors
    micro_batches = run.times.gradients * run.trial.accumulation
    if run.fabric == "mpi" and micro_batches and not settings.get("compute.parameters"):
        seconds = run.times.seconds.get("compute", 0.0) / micro_batches
        if seconds > MAX_PADDED_RATIO * settings.get("compute.seconds", 0.0):
            return seconds
    is_torch = settings.get("problem.kind") == "torch"
    return TORCH_GRADIENT_SECONDS if is_torch else GRADIENT_SECONDS


def estimate_tuning_seconds(runs: Iterable["RunMetrics"]) -> float:
    """Return the rough CPU seconds of the searches that ``--tune`` makes for runs."""
    options, total = TuneSpec(), 0.0
    searched: set[Hashable] = set()
    for run in {run.trial.config_id: run for run in runs}.values():
        settings = run.trial.factors
        key = run.trial.label, identify_search(settings, run.trial.facts)
        candidates = 0 if key in searched else options.trials
        searched.add(key)
        is_emulated = settings.get("compute.parameters") or settings.get(
            "network.wire_bytes"
        )
        model_bytes = 0 if is_emulated else run.traffic.model_bytes
        gradient = _read_gradient_seconds(run)
        gradient += SECONDS_PER_BYTE * model_bytes
        step = estimate_step_overhead(settings, run.trial.facts, model_bytes)
        step += run.trial.accumulation * gradient
        budgets = count_budgets(candidates, options.seeds, MAX_CHECKED_SEEDS)
        total += budgets * (RUN_SECONDS + run.times.gradients * step)
    return total

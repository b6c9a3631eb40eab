"""Time per step, its lower bound, and a cross-check of traffic against NIC counters.

The time per step is a mean over the whole run rather than a median of the steps,
because some algorithms communicate in only some of their steps.
"""

import math
from typing import TYPE_CHECKING

import numpy as np

from dsgd_bench.algorithms.facts import evaluate_amount
from dsgd_bench.analysis.algorithm_facts import StoredAlgorithm, algorithm_facts
from dsgd_bench.analysis.metrics.node_traffic import inter_node_bytes, node_indices
from dsgd_bench.analysis.metrics.run_environment import RunEnvironment
from dsgd_bench.analysis.metrics.run_record import SPANS, StepTimeBounds
from dsgd_bench.host.links import HostLinks, payload_fraction
from dsgd_bench.slowdowns.facts import slowdown_facts, slowed_workers

if TYPE_CHECKING:
    from dsgd_bench.spec.trial import Trial
    from dsgd_bench.trace.reader import Trace

THROUGHPUT_BLOCKS = 8
"""Number of parts of a run whose step times give the error of its throughput."""

TIMED_BLOCKS = 5
"""Number of parts, of about two steps each, by which ``--timing-only`` is compared."""

SKIPPED_STEPS = 1
"""Initial steps that are skipped, in addition to warm-up, because they may not wait."""

MIN_STEPS = 3
"""Minimum number of remaining steps needed to compute a time per step."""

UNSTEADY_FRACTION = 1 / 3
"""Fraction of a worker's steps that a benchmark skips: balancing adapts in them, and
queues fill."""

UNSTEADY_STEPS = 2
"""Steps that it skips in any case if they accumulate, and are therefore few."""


def step_time_bounds(trace: "Trace") -> StepTimeBounds:
    """Return the link bandwidths of a run and the lower bounds that they imply."""
    links = HostLinks.of(trace.provenance)
    if links is None:
        return StepTimeBounds()
    RunEnvironment.of(trace.provenance)  # rejects values of the wrong type
    algorithm = algorithm_facts(trace.trial)
    if algorithm is None or isinstance(algorithm, StoredAlgorithm):
        nominal, achieved = trace.bounds
    else:
        from dsgd_bench.trace.bounds import run_bounds  # its package loads HDF5

        nominal, achieved = run_bounds(trace.trial, trace.model_bytes, trace.provenance)
    return StepTimeBounds(bound=nominal, reached=achieved, links=links.label)


def time_per_step(trace: "Trace") -> float | None:
    """Return n divided by the total gradients per second of the n workers.

    Return None if the run crashed or a worker took too few steps.
    """
    is_worker = trace["serves"] == 0.0
    starts = trace["start"][is_worker]
    steps = np.isfinite(starts).sum(axis=1)
    skipped = SKIPPED_STEPS + _warm_up_steps(trace.trial)
    enough = bool((steps >= skipped + MIN_STEPS).all()) and steps.size > 0
    if trace.status == "crashed" or not enough:
        return None
    last = (np.arange(steps.size), steps - 1)
    ends = starts[last] + trace["duration"][is_worker][last]
    rates = (steps - skipped) / (ends - starts[:, skipped])
    return float(steps.size / rates.sum())


def steady_throughput(trace: "Trace") -> float:
    """Return the samples per second of all workers, after `UNSTEADY_FRACTION`."""
    trial, starts, total = trace.trial, trace["start"], 0.0
    longest_step, workers = 0.0, _steady_steps(trace)
    slowed = set(slowed_workers(trial, trial.ranks))
    for worker, steps in workers.items():
        last = worker, steps.stop - 1
        seconds = starts[last] + trace["duration"][last] - starts[worker, steps.start]
        total += np.nansum(trace["samples"][worker, steps]) / seconds
        if worker in slowed:
            longest_step = max(longest_step, seconds / (steps.stop - steps.start))
    # A straggler sets the pace, but the others' lead on it varies within a few steps.
    facts = algorithm_facts(trial) if trial.compute.accumulation > 1 else None
    if longest_step and facts and facts.keeps_step and slowdown_facts(trial).constant:
        return float(len(workers) * trial.step_batch / longest_step)
    return float(total)


def measure_block_paces(trace: "Trace") -> tuple[float, ...]:
    """Return the seconds per sample in equal parts of every worker's steady steps."""
    throughputs = np.zeros(TIMED_BLOCKS)
    for worker, steps in _steady_steps(trace).items():
        starts = trace["start"][worker, steps]
        times = np.append(starts, starts[-1] + trace["duration"][worker, steps][-1])
        samples = np.append(0, np.nancumsum(trace["samples"][worker, steps]))
        edges = np.linspace(0, len(starts), TIMED_BLOCKS + 1)
        done, seconds = (np.interp(edges, range(len(x)), x) for x in (samples, times))
        throughputs += np.diff(done) / np.diff(seconds)
    return tuple((1 / throughputs).tolist())


def steady_seconds(trace: "Trace") -> dict[str, float]:
    """Return the workers' seconds by category, in the steps of `steady_throughput`."""
    is_steady = np.zeros(trace["start"].shape, bool)
    for worker, steps in _steady_steps(trace).items():
        is_steady[worker, steps] = True
    return {span: float(np.nansum(trace[span][is_steady])) for span in SPANS}


def _steady_steps(trace: "Trace") -> dict[int, slice]:
    """Return the steps that a benchmark counts, for each worker that took any."""
    least = UNSTEADY_STEPS if trace.trial.compute.accumulation > 1 else 0
    counts = np.isfinite(trace["start"]).sum(axis=1) * (trace["serves"] == 0.0)
    return {
        worker: slice(
            max(int(UNSTEADY_FRACTION * count), min(least, count // 2)), count
        )
        for worker, count in enumerate(counts.tolist())
        if count
    }


def _warm_up_steps(trial: "Trial") -> int:
    """Return the number of warm-up steps, which use a different update rule."""
    facts = algorithm_facts(trial)
    if facts is None:
        return 0
    return int(
        evaluate_amount(
            facts.warm_up, facts.setup(trial.algorithm.settings, trial.ranks)
        )
    )


def nic_traffic_ratio(trace: "Trace") -> float | None:
    """Return the ratio of the payload counted by the NICs to `inter_node_bytes`.

    The ratio is 1 if both agree. The NIC counters include acknowledgments and frame
    headers, which are subtracted. Return None if there are no counters, or if the
    traffic between nodes is zero or unknown.
    """
    nic_bytes = np.asarray(trace["link_bytes_out"], np.float64)
    if nic_bytes.size != trace.trial.ranks or not np.isfinite(nic_bytes).all():
        return None
    if not (sent := inter_node_bytes(trace)):
        return None
    _, first_on_node = np.unique(node_indices(trace), return_index=True)
    counted = nic_bytes[first_on_node].sum()  # the ranks of a node read one counter
    return float(payload_fraction(trace.provenance) * counted / sent)


def measure_throughput_error(trace: "Trace") -> float:
    """Return the relative standard error of a run's time per sample, by batch means."""
    is_worker = trace["serves"] != 1
    ends = (trace["start"] + trace["duration"])[is_worker]
    workers = len(ends)
    round_ends = np.sort(ends[np.isfinite(ends)])[workers - 1 :: workers]
    rounds = np.diff(round_ends, prepend=0.0)
    if len(rounds) < 2:
        return 1.0
    blocks = np.array_split(rounds, min(THROUGHPUT_BLOCKS, len(rounds)))
    means = [block.mean() for block in blocks]
    return float(np.std(means, ddof=1) / np.mean(means) / math.sqrt(len(means)))

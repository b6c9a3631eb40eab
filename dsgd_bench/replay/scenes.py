"""Replay of a run in virtual time, with recorded times instead of real gradients."""

import numpy as np
from msgspec import structs

from dsgd_bench import problems, trace
from dsgd_bench.config import identity
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment
from dsgd_bench.replay.record import Change, Record, seconds_moving
from dsgd_bench.spec.network import LinkSpec, NetworkSpec, OperationSpec, preset
from dsgd_bench.spec.ranges import FASTEST, SLOWEST
from dsgd_bench.spec.strict import exact
from dsgd_bench.spec.trial import (
    BudgetSpec,
    ComputeSpec,
    MeasureSpec,
    ProblemSpec,
    SlowdownSpec,
    Trial,
)
from dsgd_bench.study import simulation
from dsgd_bench.trace import reader
from dsgd_bench.trace.reader import Trace
from dsgd_bench.trial.gradient_time import ReplayedTimes
from dsgd_bench.trial.run import TrialRun
from dsgd_bench.trial.shared_state import SharedState

DIMENSION = 10_000
"""Maximum elements of the replay's model; transfers use the original model's size."""

FITS, CLOSE = 8, 0.02
"""Maximum number of replays for fitting the network, and the relative tolerance."""

STEEPEST = 100.0
"""Maximum factor by which one fitting iteration scales the network's speed."""


def replay(record: Record, network: NetworkSpec, change: Change) -> Trace:
    """Replay a run on `network` for the same number of samples; return the trace."""
    trial = _trial(record, faster(network, change.network), change)
    problem = problems.make(trial.problem, trial.seed)
    times = [ReplayedTimes(record.times(w, change)) for w in range(record.workers)]
    together = SharedState(problem, replayed=times)
    with environment.scratch_folder() as folder:
        work = TrialRun(
            trial,
            folder,
            record.trace.study,
            progress="none",
            provenance={},
            resumes=False,
            shared=together,
        )
        simulation.build_world(trial, problem).run(work)
        return reader.open_trace(trace.write_trace(folder, together.shards))


def _trial(record: Record, network: NetworkSpec, change: Change) -> Trial:
    """Return the run's trial, with its problem replaced by the ``message`` problem."""
    measured, trial = record.trace, identity.runnable(record.trace.trial)
    size = {"float32": 4, "float64": 8}[trial.problem.dtype]
    settings = {
        "dimension": min(measured.model_bytes // size, DIMENSION),
        "samples": measured.epoch_samples,
    }
    links = trial.slowdown.links
    if change.network != 1.0:
        rate = _rate(links.rate, change.network)
        links = structs.replace(
            links, rate=rate, seconds=links.seconds / change.network
        )
    return structs.replace(
        trial,
        problem=ProblemSpec(
            "message", trial.problem.batch, trial.problem.dtype, settings=settings
        ),
        compute=ComputeSpec("emulated"),
        slowdown=SlowdownSpec(links=links) if change.links else SlowdownSpec(),
        budget=BudgetSpec(samples=int(measured["samples_done"].sum())),
        measure=MeasureSpec(copies=3),
        network=structs.replace(network, wire_bytes=measured.model_bytes),
    )


def faster(network: NetworkSpec, times: float) -> NetworkSpec:
    """Return the network with all latencies and bandwidths improved by `times`."""
    if times == 1.0:
        return network
    found = network.allreduce
    allreduce = structs.replace(
        found, seconds=found.seconds / times, rate=_rate(found.rate, times)
    )
    near, far = _faster(network.near, times), _faster(network.far, times)
    cables = tuple(_line(each, times) for each in network.topology.cables)
    return structs.replace(
        network,
        near=near,
        far=far,
        allreduce=allreduce,
        topology=structs.replace(network.topology, cables=cables),
        rates=tuple(_line(each, times) for each in network.rates),
    )


def _faster(link: LinkSpec, times: float) -> LinkSpec:
    operations = {
        kind: OperationSpec(cost.seconds / times, _rate(cost.rate, times))
        for kind, cost in link.operations.items()
    }
    return structs.replace(
        link,
        latency=link.latency / times,
        overhead=link.overhead / times,
        rate=_rate(link.rate, times),
        operations=operations,
    )


def _line(line: str, times: float) -> str:
    """Scale the bandwidth (optional third field) in a line of `cables` or `rates`."""
    words = line.split(",")
    if len(words) > 2 and words[2].strip():
        words[2] = exact(max(_rate(float(words[2]), times), SLOWEST))
    return ",".join(words)


def _rate(rate: float, times: float) -> float:
    return min(rate * times, FASTEST)


def fitted(record: Record) -> NetworkSpec:
    """Return a simulated run's own network, or fit one to a measured run.

    The fit scales the speed of a preset until the transfer time per step matches the
    run. Only this one factor is fitted, and the time per epoch plays no part in it.
    """
    measured = record.trace
    if measured.trial.network is not None:
        return measured.trial.network
    network = structs.replace(
        preset("ethernet-10"),
        name="fitted to the trace",
        ranks_per_node=_ranks_per_node(record),
    )
    for _ in range(FITS):
        moving = seconds_moving(replay(record, network, Change()))
        ratio = moving / record.moving if record.moving else 1.0
        if not ratio or abs(ratio - 1) < CLOSE:
            break
        network = faster(network, min(max(ratio, 1 / STEEPEST), STEEPEST))
    return network


def _ranks_per_node(record: Record) -> int:
    """Return the ranks per node, which must be equal on all nodes but the last.

    If the trace does not record the number, each rank is assumed to have its own node.

    Raises
    ------
    ConfigError
        If the nodes have different numbers of ranks.
    """
    counts = np.nan_to_num(record.trace["node_ranks"], nan=1.0).astype(int)
    ranks, most = len(counts), int(counts.max())
    last = ranks % most
    if (counts[: ranks - last] != most).any():
        raise ConfigError(
            f"{record.trace.path} has nodes with {counts.min()} to {most} ranks, which "
            "the simulator does not support: use a run with the same number of ranks "
            "on each node"
        )
    return most

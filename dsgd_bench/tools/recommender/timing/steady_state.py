"""Steady-state time per step of an algorithm, from a short timing-only simulation.

It times the plans of a prediction. Nothing is stored.

An overlapped exchange can fall behind for thousands of steps before it slows a run
down. A step is therefore never taken to be shorter than the time of its traffic.
"""

import math
from dataclasses import dataclass, replace
from typing import cast

import numpy as np
from msgspec import structs
from numpy.typing import NDArray

from dsgd_bench.algorithms import ALGORITHMS, OVERLAPPED_BASELINE
from dsgd_bench.algorithms.facts import evaluate_amount
from dsgd_bench.analysis.standard.markers import MarkerMetrics
from dsgd_bench.config.validation.checks import check_trial
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.fabric.virtual.network import Interconnect
from dsgd_bench.fabric.virtual.ports import per_byte
from dsgd_bench.spec.benchmark import rounds_to_settle
from dsgd_bench.spec.network import BackgroundSpec, NetworkSpec
from dsgd_bench.spec.trial import FORWARD_FRACTION, AlgorithmSpec, SlowdownSpec, Trial
from dsgd_bench.study.simulation import build_world
from dsgd_bench.tools.recommender.timing import merged_steps, timing_run
from dsgd_bench.tools.recommender.timing.compression import Payload, uncompressed
from dsgd_bench.tools.recommender.timing.merged_steps import (
    Floats,
    GradientSamples,
    period_of,
)
from dsgd_bench.tools.recommender.timing.timing_run import (
    MARKED_PROBLEM,
    PROBLEM,
    TimingRun,
)
from dsgd_bench.tools.sample_factors.regime import VARIABLES, Regime, measure_regime
from dsgd_bench.trace.staleness import staleness

SIMULATED_STEPS = 384
"""Steps of all workers together at which a timing run aims."""

MIN_EXCHANGES, MAX_STEPS = 4, 64
"""Fewest exchanges that are measured, and the most steps at which a run aims."""

BACKLOG_TOLERANCE = 1.02
"""Factor by which a run may outpace its links before that counts as a backlog."""

MAX_PEERS = 7
"""Peers that are simulated if workers send to all others without waiting for them."""

SYNCHRONOUS_STEPS = 12
"""The most steps at which a run aims if its exchanges repeat in a fixed order."""

MARKED_STEPS = 24
"""The most steps at which an asynchronous run aims with marked gradients."""

REPRESENTATIVES = 2
"""Workers that are simulated if workers meet only in all-reduces."""

CONGESTED_STEPS = 4
"""Factor by which a run is prolonged to sample the traffic of other jobs."""


@dataclass(frozen=True)
class SteadyState:
    """The timing of an algorithm in the long run.

    Attributes
    ----------
    step_seconds : float
        Time per global batch, which is one batch of every rank. Fast workers may
        contribute more to it than slow ones; servers contribute nothing.
    regime : Regime
        How often and how much the workers communicated.
    communication_share : float
        Share of `step_seconds` that free communication and compression would save.
    backlog_grows : bool
        Whether the run sent faster than its links sustain. `step_seconds` is then the
        time that the links sustain.
    sent_bytes : float
        Bytes that a worker sends to others per gradient.
    marked : MarkerMetrics or None
        The statistics of the marked gradients, with `Work.marks`.
    """

    step_seconds: float
    regime: Regime
    communication_share: float
    backlog_grows: bool
    sent_bytes: float
    marked: MarkerMetrics | None = None


@dataclass(frozen=True)
class Work:
    """The computation and the payload of a timing run.

    Attributes
    ----------
    overheads : array of shape (workers,)
        Time that the transfers within a worker add to each gradient.
    nic_seconds : float
        Time per gradient for which these transfers occupy the worker's NICs.
    marks : bool
        Whether the gradients carry markers.
    """

    payload: Payload
    samples: GradientSamples
    overheads: Floats
    nic_seconds: float = 0.0
    marks: bool = False


def measure(trial: Trial, work: Work) -> SteadyState:
    """Return the steady state of a trial's algorithm on its network.

    Raises
    ------
    ConfigError
        If the algorithm cannot run.
    """
    network = cast(NetworkSpec, trial.network)
    trial = structs.replace(
        trial,
        network=structs.replace(network, wire_bytes=round(work.payload.model_bytes)),
        slowdown=SlowdownSpec(links=trial.slowdown.links),
    )
    if trial.ranks > 1:
        check_trial(trial)
    if not _sends_to_many(trial):
        return _Experiment(trial, work).result()
    regime, marked = _with_fewer_peers(trial, work)
    control = AlgorithmSpec(next(k for k in ALGORITHMS if ALGORITHMS[k].control))
    alone = structs.replace(trial, algorithm=control)  # it never waits either
    sent = work.payload.wire_bytes * (trial.ranks - 1) * regime.exchanges_per_gradient
    state = _Experiment(alone, replace(work, marks=False)).result()
    return replace(state, regime=regime, sent_bytes=sent, marked=marked)


def _sends_to_many(trial: Trial) -> bool:
    """Return whether workers send to more than `MAX_PEERS` others, and never wait."""
    algorithm = ALGORITHMS[trial.algorithm.kind]
    setup = algorithm.setup(trial.algorithm.settings, trial.ranks)
    peers = algorithm.models(setup)[1] * period_of(algorithm, setup)
    is_to_all = setup.graph is None and math.isclose(peers, trial.ranks - 1)
    return algorithm.loses_messages and is_to_all and peers > MAX_PEERS


def _with_fewer_peers(trial: Trial, work: Work) -> tuple[Regime, MarkerMetrics | None]:
    """Return the regime and the markers, from a run with fewer and larger messages."""
    network, ranks = cast(NetworkSpec, trial.network), MAX_PEERS + 1
    algorithm, settings = ALGORITHMS[trial.algorithm.kind], trial.algorithm.settings
    period = period_of(algorithm, algorithm.setup(settings, trial.ranks))
    sharing = network.ranks_per_node / trial.ranks_per_worker / network.rails
    factor = (trial.ranks - 1) / MAX_PEERS
    small = structs.replace(
        trial,
        ranks=ranks,
        algorithm=structs.replace(
            trial.algorithm, settings={**settings, "every": period}
        ),
        network=structs.replace(
            network, ranks_per_node=trial.ranks_per_worker, rails=1
        ),
        slowdown=SlowdownSpec(),
    )
    nbytes = work.payload.wire_bytes * factor * max(sharing, 1)
    larger = replace(work, payload=replace(work.payload, wire_bytes=nbytes))
    state = _Experiment(small, larger).result()
    regime = structs.replace(state.regime, staleness=state.regime.staleness * factor)
    return regime, state.marked.scaled(ranks, trial.ranks) if state.marked else None


def _without_idle_flows(trial: Trial) -> Trial:
    """Return a trial with the cheaper model of links, if nothing contends for them."""
    spec = cast(NetworkSpec, trial.network)
    is_ideal = (spec.duplex, spec.crowded, spec.topology.kind) == (2, 1, "switch")
    if not is_ideal or spec.background.probability or spec.rates or spec.cpu_rate:
        return trial
    return structs.replace(trial, network=structs.replace(spec, model="ports"))


def _slowest_per_cycle(durations: Floats, cycle: int) -> Floats:
    """Return the durations of the `REPRESENTATIVES` slowest workers of each cycle."""
    steps = np.arange(durations.shape[1])
    totals = np.add.reduceat(durations, steps[::cycle], axis=1)
    slowest = np.argsort(-totals, axis=0)[:REPRESENTATIVES]
    selected: Floats = durations[slowest[:, steps // cycle], steps]
    return selected


class _Experiment:
    """One timing run and its evaluation."""

    def __init__(self, trial: Trial, work: Work) -> None:
        self._work, self._payload = work, (payload := work.payload)
        self._problem = MARKED_PROBLEM if work.marks else PROBLEM
        spec = uncompressed(trial.algorithm)
        self._algorithm = algorithm = ALGORITHMS[spec.kind]
        self._setup = setup = algorithm.setup(spec.settings, trial.ranks)
        self._samples = work.samples.of_first(setup.workers)
        self._period = period_of(algorithm, setup)
        if self._meets_only_in_all_reduces():
            trial = _without_idle_flows(trial)
        self._world = build_world(trial, self._problem)
        self._network = network = cast(Interconnect, self._world.network)
        nbytes = self._problem.dimension * self._problem.dtype.itemsize
        network.scale = payload.wire_bytes / nbytes
        link = (
            network.spec.inter_node if any(network.nodes) else network.spec.intra_node
        )
        self._transfer = payload.wire_bytes * per_byte(link.bandwidth)
        exchange = self._transfer + setup.settings.get("interval", 0.0)
        exchange += 2 * network.word(0, trial.ranks - 1, 0.0)
        self._overheads = self._overhead_seconds()
        gradient = float(np.median(self._samples.means + self._overheads))
        self._plan = merged_steps.plan_steps(
            algorithm, setup, max(exchange, 1e-9) / gradient
        )
        merged = structs.replace(spec, settings=dict(self._plan.settings))
        self._trial = structs.replace(trial, algorithm=merged)
        self._warm_up = (self._plan.depth + 1) * self._plan.cycle

    def _overhead_seconds(self) -> Floats:
        """Return each worker's time per gradient for its group and for compression."""
        network, means = self._network, self._samples.means
        compression = self._payload.seconds / self._period
        seconds = self._work.overheads[: len(means)] + compression
        if network.ranks_per_worker > 1:
            for worker, gradient in enumerate(means):
                seconds[worker] += sum(
                    network.group_seconds(self._payload.model_bytes, share * gradient)
                    for share in (FORWARD_FRACTION, 1 - FORWARD_FRACTION)
                )
        return seconds

    def _meets_only_in_all_reduces(self) -> bool:
        algorithm, setup = self._algorithm, self._setup
        is_collective = evaluate_amount(algorithm.all_reduced, setup) == 1
        return is_collective and algorithm.waits_for == "all" and setup.graph is None

    def _simulate(self) -> TimingRun:
        """Run the algorithm, on a few representative workers where they suffice.

        An all-reduce depends only on the last worker to arrive. The representatives are
        the slowest workers of each step, and the network charges for all workers.
        """
        plan, trial, world = self._plan, self._trial, self._world
        durations = self._samples.durations(plan, self._overheads[:, None])
        most = SYNCHRONOUS_STEPS if self._algorithm.synchronous else MAX_STEPS
        aim = min(most, SIMULATED_STEPS // len(durations))
        if self._meets_only_in_all_reduces() and len(durations) > REPRESENTATIVES:
            durations = _slowest_per_cycle(durations, plan.cycle)
            trial = structs.replace(trial, ranks=REPRESENTATIVES)
            world = World(REPRESENTATIVES, self._network, self._network.spec.seed)
        if self._network.spec.background.probability:
            aim *= CONGESTED_STEPS
        if self._work.marks:
            aim = max(min(aim, MARKED_STEPS), rounds_to_settle(len(durations)))
        unit = plan.depth * plan.cycle
        measured = max(aim - self._warm_up, MIN_EXCHANGES * plan.cycle)
        steps = self._warm_up + unit * math.ceil(measured / unit)
        return timing_run.simulate(
            trial,
            self._problem,
            world,
            durations,
            steps=steps,
            passes=plan.mean_gradients,
        )

    def result(self) -> SteadyState:
        plan, workers, run = self._plan, self._setup.workers, self._simulate()
        variables = run.variables()
        computing = self._compute_seconds(np.arange(merged_steps.SAMPLED_STEPS))
        # The few gradient times of the run are a noisy sample of all.
        noise = self._compute_seconds(np.arange(self._warm_up, run.steps)) - computing
        measured = self._seconds_per_step(run, variables) / plan.mean_gradients
        sustained = self._link_seconds()
        seconds = max(measured - noise, sustained + self._work.nic_seconds, computing)
        sent = np.nanmean(variables["bytes_out"][:, self._warm_up :])
        marked = None
        if self._work.marks:
            simulated = len(run.rows)
            marked = run.judge_markers().scaled(simulated, workers, plan.mean_gradients)
        return SteadyState(
            seconds * self._trial.ranks / workers,
            self._regime(variables),
            1 - computing / seconds,
            sustained > BACKLOG_TOLERANCE * measured,
            float(sent) / plan.mean_gradients,
            marked,
        )

    def _seconds_per_step(self, run: TimingRun, variables: dict[str, Floats]) -> float:
        """Return the time in which the workers take one simulated step each."""
        ends, warm_up = variables["start"] + variables["duration"], self._warm_up
        if timing_run.in_lockstep(self._algorithm):
            last = ends.max(axis=0)
            return float(last[-1] - last[warm_up - 1]) / (run.steps - warm_up)
        window = run.stopped_at * np.array([warm_up / run.steps, 1.0])
        progress = []
        for row in ends:
            times = np.append(0.0, row[np.isfinite(row)])
            progress.append(np.ptp(np.interp(window, times, np.arange(len(times)))))
        return float(np.ptp(window) / np.mean(progress))

    def _compute_seconds(self, steps: NDArray[np.int64]) -> float:
        """Return the time per gradient in these steps if communication were free."""
        algorithm, plan, means = self._algorithm, self._plan, self._samples.means
        setup = algorithm.setup(plan.settings, self._trial.ranks)
        may_catch_up = evaluate_amount(algorithm.max_skew, setup) > setup.every
        if not timing_run.in_lockstep(algorithm):
            return float(1 / np.mean(1 / means))
        if algorithm.waits_for != "all" or may_catch_up:
            return float(means.max())
        steps = steps[: max(plan.cycle, len(steps) - len(steps) % plan.cycle)]
        durations = self._samples.durations(plan).take(steps, axis=1, mode="wrap")
        cycles = durations.reshape(len(means), -1, min(plan.cycle, len(steps)))
        slowest = cycles.mean(axis=2).max(axis=0)
        return float(slowest.mean()) / plan.mean_gradients

    def _link_seconds(self) -> float:
        """Return the time per gradient for which traffic occupies a worker's NICs."""
        network, setup = self._network, self._setup
        seconds = 0.0
        if network.spec.background.probability:  # a bound must hold on idle links
            idle = structs.replace(network.spec, background=BackgroundSpec())
            world = build_world(structs.replace(self._trial, network=idle), PROBLEM)
            network = cast(Interconnect, world.network)
        if self._algorithm.traffic == "all-reduce":
            parts = evaluate_amount(self._algorithm.fragments, setup)
            nbytes = self._payload.wire_bytes / parts
            seconds = parts * network.collective("all-reduce", nbytes, 0, 0.0)[0]
        elif len(set(network.nodes)) == network.size:
            seconds = self._transfer
        return seconds * self._algorithm.models(setup)[0]

    def _regime(self, variables: dict[str, Floats]) -> Regime:
        """Return the regime of the run after its warm-up, counted in real steps."""
        algorithm, setup, plan = self._algorithm, self._setup, self._plan
        is_baseline = algorithm.reference or algorithm.name == OVERLAPPED_BASELINE
        if is_baseline or setup.workers == 1:
            return Regime(1, 1.0, 0.0, self._payload.ratio)
        variables = variables | {"staleness": staleness(algorithm.staleness, variables)}
        columns = {name: variables[name][:, self._warm_up :] for name in VARIABLES}
        merged = measure_regime(self._trial, columns, round(self._payload.wire_bytes))
        rate = merged.exchanges_per_gradient / plan.mean_gradients
        if self._meets_only_in_all_reduces():
            rate = 1 / self._period  # the run may be shorter than a period
        age = merged.staleness
        if algorithm.staleness in ("steps", "sets"):  # others count concurrent workers
            age *= plan.mean_gradients
        ratio = merged.compression_ratio if algorithm.compression else 1.0
        return Regime(self._period, rate, age, max(ratio, self._payload.ratio))

"""Cost estimates for a study (traffic, memory and time), made without running it."""

from collections.abc import Hashable, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache

import msgspec
from msgspec import structs

from dsgd_bench import problems, slowdowns
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.algorithms.facts import Setup, evaluate_amount
from dsgd_bench.batch import job_env
from dsgd_bench.config import naming
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.columns import COLUMN_NAMES
from dsgd_bench.graphs import Graph
from dsgd_bench.host import environment
from dsgd_bench.problems.classifier import Classifier
from dsgd_bench.spec import strict
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import ProblemSpec, Study, Trial
from dsgd_bench.study import capacity, launch
from dsgd_bench.study.plugin_checks import check_plugins
from dsgd_bench.trial import gradient_time
from dsgd_bench.trial.budget import step_limits, total_samples
from dsgd_bench.trial.extent import EvaluationLimits, choose_limits
from dsgd_bench.trial.live_evaluation import frame_capacity
from dsgd_bench.trial.snapshots import snapshot_capacity

START_SECONDS = 2.0
"""Approximate time for the start-up, warm-up, evaluation and merging of one trial."""

GIB = 2**30

INTERPRETER_BYTES = 60 * 2**20
"""Approximate memory of a Python process with its libraries."""

LIBRARY_BYTES = {"torch": 200 * 2**20}
"""Problem kind -> approximate extra memory of the libraries that only it loads."""

SIMULATED_VECTORS = 3
"""Vectors per simulated rank for evaluation, besides algorithm state and snapshots."""

SIMULATED_RANK_BYTES = 80 * 2**10
"""Approximate memory of a simulated rank, excluding its vectors and step records."""

RECORD_BYTES = 8 * len(COLUMN_NAMES)
"""Memory of one step record of a simulated rank while the trial runs."""

TRACE_BYTES = 1.5 * RECORD_BYTES
"""Memory per step while the trace is built, with all ranks padded to the longest."""

LOOKED_AT = 64
"""Number of ranks, and of gradients per rank, searched for the longest step."""

TAIL = 20.0
"""Upper bound on a sampled gradient time, in standard deviations above the mean."""

LARGEST_GAP = 2048
"""Maximum number of ranks for which the spectral gap, an O(n^3) task, is computed."""


@dataclass(frozen=True)
class Cost:
    """Estimated cost of one trial.

    Attributes
    ----------
    trial : Trial
        The trial.
    model_bytes : int
        Size of the model; in a simulation, the size that the network model transfers.
    bytes_per_step : float or None
        Bytes that one rank sends per gradient; None if known only after the run.
    memory_per_rank : int
        Bytes used by one rank: models, snapshots, data, activations of built-in neural
        networks, and the interpreter.
    memory : int or None
        Bytes used by the single process that simulates all ranks; None on MPI.
    graph : str
        The algorithm's communication graph; empty if it has none.
    messages_per_step : float or None
        Mean number of messages that one rank sends along the graph per gradient; None
        without a graph, or if known only after the run.
    spectral_gap : float or None
        Spectral gap of the graph; None without a graph or above `LARGEST_GAP` ranks.
    evaluation : EvaluationLimits
        Minimum amount of evaluation after the timed phase.
    samples, held : int, int or None
        Numbers of training and held-out samples; `held` is None if the loss is
        evaluated in closed form.
    seconds : float or None
        Estimated duration; None without a time budget if compute time is not emulated.
    """

    trial: Trial
    model_bytes: int
    bytes_per_step: float | None
    memory_per_rank: int
    memory: int | None
    graph: str
    messages_per_step: float | None
    spectral_gap: float | None
    evaluation: EvaluationLimits
    samples: int
    held: int | None
    seconds: float | None


def cost(trial: Trial) -> Cost:
    """Estimate the cost of one trial.

    Raises
    ------
    ConfigError
        If the problem cannot be built or cannot be sharded across that many ranks, or
        if the algorithm cannot run on the graph.
    """
    algorithm = ALGORITHMS[trial.algorithm.kind]
    problem = _dealt_out(trial, algorithm)
    model = _on_wire(trial, problem)
    settings = trial.algorithm.settings
    sent = algorithm.sent(settings, trial.ranks)
    graph = algorithm.setup(settings, trial.ranks).graph
    seconds = gradient_time.mean_seconds(trial.compute)
    per_rank, memory = _memory(trial, problem, algorithm, seconds)
    workers = trial.ranks - algorithm.servers(settings, trial.ranks)
    gradients = total_samples(trial, workers, problem.samples) or 0.0
    return Cost(
        trial=trial,
        model_bytes=model,
        bytes_per_step=None if sent is None else sent * model,
        memory_per_rank=per_rank,
        memory=memory,
        graph=graph.name if graph else "",
        messages_per_step=sent if graph else None,
        spectral_gap=_gap(graph) if graph and graph.size <= LARGEST_GAP else None,
        evaluation=choose_limits(trial.measure, problem, gradients),
        samples=problem.samples,
        held=problem.held,
        seconds=_seconds(trial, problem.samples, algorithm, seconds),
    )


def _dealt_out(trial: Trial, algorithm: Algorithm) -> problems.Problem:
    """Build a trial's problem and check that it can be sharded across the workers."""
    spec, shards = trial.problem, trial.problem.shards
    try:
        problem = _problem(msgspec.json.encode(spec), trial.seed, trial.inputs)
        servers = algorithm.servers(trial.algorithm.settings, trial.ranks)
        problems.Batches(
            problem,
            ranks=trial.ranks - servers,
            rank=0,
            batch=spec.batch,
            shards_by=shards.by,
            alpha=shards.alpha,
            seed=trial.seed,
        )
        _work_bytes(problem, spec.batch)
    except MemoryError:
        raise ConfigError(
            f"problem.kind {spec.kind} with {strict.show(spec.settings)} and "
            f"problem.batch = {spec.batch} does not fit in the memory of this "
            "machine: use a smaller problem or batch"
        ) from None
    return problem


def _on_wire(trial: Trial, problem: problems.Problem) -> int:
    """Return the model size in bytes as transferred and as recorded in the trace."""
    stands_for = trial.network.wire_bytes if trial.network else 0
    return stands_for or problem.dimension * problem.dtype.itemsize


def _memory(
    trial: Trial, problem: problems.Problem, algorithm: Algorithm, compute: float
) -> tuple[int, int | None]:
    """Return the memory of one rank and, if simulated, of the whole process."""
    model = problem.dimension * problem.dtype.itemsize
    state = 2 if trial.optimizer.kind != "sgd" else bool(trial.optimizer.momentum)
    setup = algorithm.setup(trial.algorithm.settings, trial.ranks)
    own = int(evaluate_amount(algorithm.vectors, setup))
    vectors = own + state
    if trial.network is None:
        vectors += snapshot_capacity(trial.measure, model)
    else:
        vectors += 1 + frame_capacity(trial, problem)
    servers = algorithm.servers(trial.algorithm.settings, trial.ranks)
    more = max(0, int(evaluate_amount(algorithm.server_vectors, setup)) - own)
    more *= model  # total over all servers, each of which holds one part
    process = INTERPRETER_BYTES + LIBRARY_BYTES.get(trial.problem.kind, 0)
    process += problem.data_bytes + _work_bytes(problem, trial.problem.batch)
    if trial.network is None:
        return vectors * model + more // max(servers, 1) + process, None
    steps = _steps(trial, problem.samples, algorithm, compute) or 0.0
    rank = (vectors + SIMULATED_VECTORS) * model + SIMULATED_RANK_BYTES
    rank += algorithm.peer_bytes * setup.workers
    served = _served(trial, setup, steps, _on_wire(trial, problem))
    rank += int(RECORD_BYTES * steps + TRACE_BYTES * max(steps, served))
    more += int(RECORD_BYTES * served * servers)
    return rank, trial.ranks * rank + more + process


def _served(trial: Trial, setup: Setup, steps: float, model: int) -> float:
    """Return an upper bound on the steps of a simulated server, one per message."""
    network, seconds = trial.network, trial.budget.seconds
    if network is None or not setup.servers:
        return 0.0
    each = steps / setup.every
    most = setup.workers * each
    if not seconds or not network.far.rate:
        return most
    # NIC bandwidth limits all but each worker's last message and intra-node messages.
    part = model / setup.servers
    through_port = seconds * network.far.rate / (8 * part) + setup.workers
    return min(most, through_port + (network.ranks_per_node - 1) * each)


def _work_bytes(problem: problems.Problem, batch: int) -> int:
    """Return the working memory of a gradient; 0 for problems without layers."""
    return problem.work_bytes(batch) if isinstance(problem, Classifier) else 0


@lru_cache
def _gap(graph: Graph) -> float:
    """Return the spectral gap, cached because many trials use the same graph."""
    return graph.spectral_gap()


def model_bytes(trial: Trial) -> int:
    """Return the size of a trial's model in bytes.

    Raises
    ------
    ConfigError
        If the problem cannot be built.
    """
    problem = _problem(msgspec.json.encode(trial.problem), trial.seed, trial.inputs)
    return problem.dimension * problem.dtype.itemsize


@lru_cache(maxsize=1)
def _problem(spec: bytes, seed: int, inputs: Hashable) -> problems.Problem:
    """Build a problem from its JSON spec, cached because its data may be large."""
    del inputs  # part of the cache key, so that an edited input file is read again
    return problems.make(msgspec.json.decode(spec, type=ProblemSpec), seed)


def _seconds(
    trial: Trial, epoch: int, algorithm: Algorithm, compute: float
) -> float | None:
    """Estimate the duration analytically from the budget and emulated gradient time.

    A synchronous round lasts as long as its slowest worker. Asynchronous workers each
    run at their own speed, which gives AD-PSGD's T0 / ((n - m)/n + m/(n s)) if m of n
    workers are s times slower.
    """
    budget, slow = trial.budget, trial.slowdown
    n = trial.ranks - algorithm.servers(trial.algorithm.settings, trial.ranks)
    known = [budget.seconds] if budget.seconds else []
    limits = step_limits(trial, n, epoch)
    if compute and limits:
        kind = slowdowns.kind_of(slow)
        m = len(kind.named) or n
        together = algorithm.end_together or bool(algorithm.keeps_step)
        s = kind.slowest(m if together else 1)
        stretch = s if together else 1 / ((n - m) / n + m / (n * s))
        known += [r * compute * stretch for r in limits]
    return min(known) + START_SECONDS if known else None


def _steps(
    trial: Trial, epoch: int, algorithm: Algorithm, compute: float
) -> float | None:
    """Return the maximum steps per worker of a simulated trial, or None if unknown."""
    workers = trial.ranks - algorithm.servers(trial.algorithm.settings, trial.ranks)
    limits = step_limits(trial, workers, epoch)
    if trial.budget.seconds and compute:
        limits.append(trial.budget.seconds / compute)
    return min(limits, default=None)


def check_memory(costs: Sequence[Cost], processes: int = 1) -> None:
    """Reject simulated trials that do not fit in this machine's memory.

    Parameters
    ----------
    costs : sequence of Cost
        Cost estimates of the trials.
    processes : int
        Number of trials that are simulated in parallel.

    Raises
    ------
    ConfigError
        If one trial, or the `processes` largest together, exceed the available memory.
    """
    available = environment.available_memory()
    for cost in costs:
        if available is not None and (cost.memory or 0) > available:
            raise ConfigError(
                f"{naming.description(cost.trial)} needs about "
                f"{(cost.memory or 0) / GIB:.1f} GiB in one process, but only "
                f"{available / GIB:.1f} GiB is available: use fewer ranks, a smaller "
                "model, fewer measure.snapshots or a shorter budget"
            )
    most = sum(sorted(cost.memory or 0 for cost in costs)[-processes:])
    if available is not None and most > available:
        raise ConfigError(
            f"{processes} parallel simulations may need {most / GIB:.1f} GiB, but "
            f"only {available / GIB:.1f} GiB is available: run fewer in parallel (-j)"
        )


def lacks(study: Study, machine: Machine) -> list[str]:
    """Return warnings if this machine has too few cores or too little shared memory.

    CPU quotas are taken into account. The check applies only if all ranks will run on
    this host, and ignores simulated trials.
    """
    trials = [trial for trial in study.trials if trial.network is None]
    several = (environment.number(job_env.job().nodes) or 1) > 1
    if not trials or several or launch.goes_elsewhere(machine):
        return []
    largest = max(trials, key=lambda trial: trial.ranks)
    sentences = (
        capacity.crowding(largest.ranks, machine),
        capacity.too_little_shared_memory(largest.ranks, model_bytes(largest)),
    )
    return [sentence for sentence in sentences if sentence]


def check(study: Study, machine: Machine) -> None:
    """Reject trials that cannot be built or run on `machine`, before any rank starts.

    Raises
    ------
    ConfigError
        If the study has such a trial.
    """
    costs(study)
    check_watchdog(study, machine)


def check_watchdog(study: Study, machine: Machine) -> None:
    """Reject a watchdog timeout that an intentionally slow step would exceed.

    If random step times have no upper bound below the timeout, the first `LOOKED_AT`
    gradient times of each rank are sampled exactly as the run will sample them.

    Raises
    ------
    ConfigError
        If there is such a step; the message names the first trial and the duration.
    """
    for trial in study.trials:
        if trial.network is None and (longest := _longest(trial, machine.watchdog)):
            raise ConfigError(
                f"{study.path}: a step of {naming.description(trial)} is configured "
                f"to take {longest:.4g} s, but the watchdog aborts ranks that make no "
                f"progress for {machine.watchdog:g} s: set watchdog in the machine "
                f"file to more than {longest:.4g}"
            )


def _longest(trial: Trial, watchdog: float) -> float:
    """Return the longest emulated step time if it reaches `watchdog`, else 0."""
    spec, slow = trial.compute, trial.slowdown
    most = slowdowns.kind_of(slow).longest
    bound = spec.seconds * (1 + TAIL * spec.variation) * most + slow.links.seconds
    if bound < watchdog and spec.mode != "resampled":
        return 0.0
    steps = min(trial.budget.steps or LOOKED_AT, LOOKED_AT)
    longest = 0.0
    for rank in range(min(trial.ranks, LOOKED_AT)):
        times = gradient_time.for_rank(spec, seed=trial.seed, rank=rank)
        factors = slowdowns.Slowdown(slow, seed=trial.seed, rank=rank)
        taken = (times.seconds(step) * factors.factor(step) for step in range(steps))
        longest = max(longest, *taken)
    longest += slow.links.seconds
    return longest if longest >= watchdog else 0.0


def costs(study: Study) -> list[Cost]:
    """Estimate the cost of every trial of a study, in execution order.

    Repeats differ only in their seed, so they share one estimate.
    """
    alike = [structs.replace(t, seed=0, repeat=0).to_json() for t in study.trials]
    by_problem = sorted(
        zip(alike, study.trials, strict=True),
        key=lambda pair: msgspec.json.encode(pair[1].problem),
    )
    found: dict[str, Cost] = {}
    for key, trial in by_problem:
        if key not in found:
            found[key] = cost(trial)
    # After `cost`, so that this process builds each plug-in problem a second time. That
    # exposes generators that are seeded only on import, which then give different data.
    check_plugins(trial for _, trial in by_problem)
    return [
        replace(found[key], trial=trial)
        for key, trial in zip(alike, study.trials, strict=True)
    ]

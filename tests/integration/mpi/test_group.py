"""Workers of several ranks on MPI: equivalence with larger batches, and contracts."""

import sys
import threading
import traceback
from contextlib import contextmanager
from types import SimpleNamespace

import numpy as np
import pytest
from mpi4py import MPI

from dsgd_bench import arrays, problems
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config import read_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.termination import TerminationCounters
from dsgd_bench.fabric.columns import COLUMN_NAMES
from dsgd_bench.fabric.mpi.fabric import MpiFabric
from dsgd_bench.fabric.mpi.group import RankGroup, check_placement
from dsgd_bench.fabric.mpi.group_vectors import StagedGroupVectors
from dsgd_bench.testing import harness
from dsgd_bench.testing.case import Case
from dsgd_bench.testing.contracts import CONTRACTS
from dsgd_bench.trial import devices
from dsgd_bench.trial.budget import Budget, ServerBudget
from dsgd_bench.trial.groups import group_buckets
from dsgd_bench.trial.groups.group_worker import GroupGradient, GroupWorker
from dsgd_bench.trial.worker import TrialWorker, run_steps

pytestmark = [pytest.mark.mpi(min_size=4), pytest.mark.slow, pytest.mark.timeout(300)]

RANKS, STEPS = 4, 9

KINDS = [kind for kind, algorithm in ALGORITHMS.items() if not algorithm.balances]
SYNCHRONOUS = [kind for kind in KINDS if ALGORITHMS[kind].end_together]
ASYNCHRONOUS = [kind for kind in KINDS if kind not in SYNCHRONOUS]


@pytest.fixture(scope="module")
def everyone():
    """The fabric of the first four ranks, or None on the others."""
    job = MpiFabric(MPI.COMM_WORLD)
    fabric = job.split(range(RANKS))
    yield fabric
    if fabric is not None:
        fabric.close()
    job.close()


@pytest.fixture(autouse=True)
def small_buckets(monkeypatch):
    """Give each layer of the tiny models a bucket."""
    monkeypatch.setattr(group_buckets, "MIN_BUCKET_BYTES", 1)


@contextmanager
def aborting():
    """Abort the job on an exception, since the other ranks would wait for this one."""
    try:
        yield
    except BaseException:
        traceback.print_exc(file=sys.__stderr__)
        MPI.COMM_WORLD.Abort(1)
        raise


def create_trial(kind, ranks, size, batch, **more_tables):
    tables = {
        "study": {"ranks": ranks, "ranks_per_worker": size, "budget": {"steps": STEPS}},
        "problem": {
            "kind": "mlp",
            "data": "generated",
            "samples": 96,
            "features": 5,
            "hidden": [4, 4],
            "batch": batch,
            "dtype": "float64",
        },
        "algorithm": {"kind": kind, **ALGORITHMS[kind].checked_with},
    }
    return read_study(tables | more_tables).trials[0]


def train(trial, worker):
    """Return the final model, the losses and the bytes within the group."""
    x, batch, epoch = worker.initial_model(), trial.problem.batch, 96
    with TerminationCounters(worker.fabric) as counters:
        algorithm = ALGORITHMS[trial.algorithm.kind]
        steps = algorithm.steps(x, worker, **trial.algorithm.settings)
        sizes = {"batch": batch, "epoch": epoch, "workers": worker.workers}
        budget = Budget(trial.budget, counters, synchronous=True, **sizes)
        run_steps(
            steps, worker, ServerBudget(0.1) if worker.serves else budget, None, batch
        )
        steps.close()
    columns = dict(
        zip(COLUMN_NAMES, np.transpose(worker.fabric.ledger.rows), strict=True)
    )
    return x.copy(), columns["loss"], columns["group_bytes"].sum()


def train_flat(everyone, trial):
    fabric, result = everyone.split(range(trial.ranks)), None
    if fabric is not None:
        problem = problems.make(trial.problem, 0)
        result = train(trial, TrialWorker(trial, problem, fabric))
        fabric.close()
    return everyone.gather(result)[: trial.ranks]


def train_in_groups(everyone, trial, transport="auto", train=train):
    problem, result = problems.make(trial.problem, 0), None
    group = RankGroup(everyone, trial.ranks_per_worker)
    host = "auto" if transport == "staged" else transport
    group.vectors = devices.group_vectors(
        group, arrays.HOST, problem.dimension, problem.dtype, host
    )
    if transport == "staged":
        group.vectors = StagedGroupVectors(
            group.vectors,
            arrays.HOST,
            group.ledger.time_staging(),
            is_leader=group.index == 0,
        )
    group_gradient = GroupGradient(group, trial.problem.batch)
    if group.leaders is None:
        group_gradient.follow(trial, problem, everyone.rank)
    else:
        result = train(
            trial, GroupWorker(trial, problem, group.leaders, None, group_gradient)
        )
        group_gradient.dismiss(finished=True)
    group.close()
    return everyone.gather(result)[:: group.size]


def assert_pairs_equal_twice_the_batch(everyone, kind, transport="auto"):
    if everyone is None:
        return
    with aborting():
        grouped = train_in_groups(everyone, create_trial(kind, 4, 2, 3), transport)
        flat = train_flat(everyone, create_trial(kind, 2, 1, 6))
    for (x, losses, _), (expected, expected_losses, _) in zip(
        grouped, flat, strict=True
    ):
        np.testing.assert_allclose(x, expected, rtol=0, atol=1e-12)
        np.testing.assert_allclose(losses, expected_losses, rtol=0, atol=1e-12)
    x, _, group_bytes = grouped[0]
    assert group_bytes == STEPS * 2 * x.nbytes


@pytest.mark.parametrize("kind", SYNCHRONOUS)
def test_two_workers_of_two_ranks_equal_twice_the_batch(everyone, kind):
    assert_pairs_equal_twice_the_batch(everyone, kind)


@pytest.mark.parametrize("transport", ["mpi", "staged"])
@pytest.mark.parametrize("kind", ["sgp", "allreduce-bucketed"])
def test_all_transports_give_the_same_gradients(everyone, kind, transport):
    assert_pairs_equal_twice_the_batch(everyone, kind, transport)


@pytest.mark.parametrize("kind", ["sgp", "allreduce-bucketed"])
def test_groups_accumulate_like_a_larger_batch(everyone, kind):
    if everyone is None:
        return
    with aborting():
        trial = create_trial(kind, 4, 2, 2, compute={"accumulation": 3})
        (x, losses, group_bytes), _ = train_in_groups(everyone, trial)
        expected, _ = train_flat(everyone, create_trial(kind, 2, 1, 12))
    np.testing.assert_allclose(x, expected[0], rtol=0, atol=1e-12)
    np.testing.assert_allclose(losses, expected[1], rtol=0, atol=1e-12)
    assert group_bytes == STEPS * 2 * x.nbytes


@pytest.mark.parametrize("kind", ["allreduce", "sgp", "localsgd"])
def test_one_group_of_all_ranks_equals_allreduce_sgd(everyone, kind):
    """Every step uses all 96 samples, so their assignment to ranks does not matter."""
    if everyone is None:
        return
    with aborting():
        ((x, *_),) = train_in_groups(everyone, create_trial(kind, 4, "node", 24))
        expected, *_ = train_flat(everyone, create_trial("allreduce", 4, 1, 24))[0]
    np.testing.assert_allclose(x, expected, rtol=0, atol=1e-12)


def test_buckets_are_averaged_during_the_backward_pass(everyone):
    """Also when a gradient is abandoned, before or after any of its buckets."""
    if everyone is None:
        return
    trial = create_trial("sgp", 4, 2, 3, compute={"mode": "emulated", "seconds": 0.02})
    for transport in ("auto", "mpi", "staged"):
        with aborting():
            train_in_groups(everyone, trial, transport, check_buckets)


def check_buckets(trial, worker):
    problem, group, x = (
        worker.problem,
        worker._group_gradient.group,
        worker.initial_model(),
    )
    g, expected, parts, threads = np.zeros_like(x), np.zeros_like(x), [], []
    reduce = group.vectors.reduce

    def recording_reduce(*arguments):
        threads.append(threading.current_thread() is threading.main_thread())
        reduce(*arguments)

    def check(part):
        np.testing.assert_allclose(g[part], expected[part], rtol=0, atol=1e-14)
        parts.append(part)

    group.vectors.reduce = recording_reduce
    for step, ready in enumerate((None, check)):
        # Pauses cannot be counted, because a late rank skips all but the last.
        for start in (x.size, x.size - 1, 0):
            assert not worker.interruptible_gradient(
                x, g, lambda _, start=start: worker._buckets.ready_from <= start
            )
        threads.clear()
        problem.gradient(x, worker._batches.indices(step), expected)
        worker.gradient(x, g, ready)
        np.testing.assert_allclose(g, expected, rtol=0, atol=1e-14)
        assert threads == [False] * (len(threads) - 1) + [True] != [True]
    assert [part.stop for part in parts] == [x.size, *(p.start for p in parts[:-1])]
    assert parts[-1].start == 0


class Pairs:
    """A `RankBackend` whose ranks are pairs.

    The leader doubles the scripted gradient and its member contributes zero, so that
    the mean is exactly the gradient that a contract expects.
    """

    kind = "mpi"

    def __init__(self, everyone):
        self._everyone, self._group_gradient = everyone, None

    def select_cases(self, cases):
        return cases[:1]

    def together(self, size, work, **_):
        everyone, results = self._everyone, None
        with aborting():
            if (fabric := everyone.split(range(2 * size))) is not None:
                self._group = group = RankGroup(fabric, 2)
                group.vectors = devices.group_vectors(group, arrays.HOST, 1, float)
                if group.leaders is None:
                    self._follow()
                else:
                    results = group.leaders.gather(work(group.leaders))
                    self._announce(None)
                group.close()
                fabric.close()
        return everyone.gather(results)[0]

    def create_worker(self, trial, problem, fabric, state=None):
        if fabric.kind != "mpi":
            return TrialWorker(trial, problem, fabric, state)
        self._announce((trial, problem.dimension, problem.dtype))
        return GroupWorker(trial, Doubled(problem), fabric, state, self._group_gradient)

    def _announce(self, setup):
        """Pass the next worker's setup from the leader to the member."""
        group = self._group
        if self._group_gradient is not None and group.index == 0:
            self._group_gradient.dismiss(finished=True)
        setup, self._group_gradient = group.fabric.gather(setup)[0], None
        if setup is not None:
            group.vectors.close()
            trial, dimension, dtype = setup
            group.vectors = devices.group_vectors(group, arrays.HOST, dimension, dtype)
            self._group_gradient = GroupGradient(group, 2 * trial.problem.batch)
            self._group_gradient.start = repeating_batch(self._group_gradient.start)
            self._group_gradient.own_slices = lambda batches: batches.indices
        return setup

    def _follow(self):
        while setup := self._announce(None):
            self._group_gradient.follow(
                setup[0], SimpleNamespace(gradient=zero_gradient), 1
            )


def repeating_batch(start):
    return lambda command, step, x, batch: start(command, step, x, np.tile(batch, 2))


def zero_gradient(_x, _indices, out, ready):
    out[:] = 0.0
    if ready is not None:
        ready(slice(0, out.size))
    return 0.0


class Doubled:
    """A problem with twice the loss and gradient of another."""

    def __init__(self, problem):
        self._problem = problem

    def __getattr__(self, name):
        return getattr(self._problem, name)

    def gradient(self, x, indices, out, ready=None):
        loss = self._problem.gradient(x, indices, out)
        out *= 2
        if ready is not None:
            ready(slice(0, out.size))
        return 2 * loss


@pytest.mark.parametrize("kind", ASYNCHRONOUS)
def test_contracts_of_asynchronous_algorithms_hold(everyone, kind, monkeypatch):
    if everyone is None:
        return
    pairs = Pairs(everyone)
    monkeypatch.setattr(harness, "TrialWorker", pairs.create_worker)
    for contract in CONTRACTS.values():
        if contract.means_something(2, "mpi") and not contract.lacks(ALGORITHMS[kind]):
            contract.holds(Case(kind, 2, ranks=pairs))


@pytest.mark.parametrize(
    ("nodes", "message"),
    [
        ("aaab", "ranks 2 to 3 of one worker are on the nodes a and b: the nodes have"),
        ("aaabbb", "use a divisor of the 3 ranks per node.*--distribution=plane=2"),
        ("abab", "place consecutive ranks on a node"),
    ],
)
def test_a_group_across_nodes_is_rejected(nodes, message):
    with pytest.raises(ConfigError, match=message):
        check_placement(list(nodes), 2)
    check_placement(list("aaaabb"), 2)

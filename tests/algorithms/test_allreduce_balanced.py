"""Balanced all-reduce: the steps of one process, in the time of the summed speeds."""

import numpy as np
import pytest

import dsgd_bench as db
from dsgd_bench import problems
from dsgd_bench.errors import ConfigError, TraceError
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.spec.trial import OptimizerSpec, ProblemSpec, SlowdownSpec
from dsgd_bench.testing.harness import run_rank
from dsgd_bench.tools.replay.recorded_run import RecordedRun
from dsgd_bench.trace.reader import open_trace

KIND, SECONDS, BATCH = "allreduce-balanced", 0.01, 13
STEADY = {"kind": "constant", "ranks": [0], "factor": 4}


def study(**tables):
    return {
        "study": {"ranks": 4, "budget": {"steps": 40}},
        "problem": {"kind": "quadratic", "batch": BATCH},
        "optimizer": {"lr": 0.01},
        "algorithm": {"kind": KIND},
        "compute": {"mode": "emulated", "seconds": SECONDS},
        "network": {"preset": "infiniband-100"},
        "slowdown": STEADY,
    } | tables


def train(ranks, kind, batch, slowdown=None, **options):
    spec = ProblemSpec("quadratic", batch=batch, dtype="float64")
    problem = problems.make(spec, 0)
    options |= {"problem": problem, "spec": spec, "slowdown": slowdown, "steps": 30}
    return World(ranks).run(lambda f: run_rank(f, kind, compute=SECONDS, **options))


def shares_of(records):
    return np.array([record.column("samples") for record in records]).T.tolist()


def test_steps_equal_those_of_one_process_while_the_straggler_moves():
    moving = SlowdownSpec("recorded", speeds=("0,0,4", "0.3,0,1", "0.3,2,4"))
    records = train(4, KIND, BATCH, moving)
    (single,) = train(1, "allreduce", 4 * BATCH)
    shares = shares_of(records)
    assert shares[:2] == [[BATCH] * 4] * 2
    assert shares[2] == [4, 16, 16, 16]
    assert shares[-1] == [16, 16, 4, 16]
    for record in records:
        np.testing.assert_allclose(record.models, single.models, rtol=0, atol=1e-10)


def test_a_gross_straggler_gets_less_work_after_two_steps_and_a_mild_one_after_five():
    for factor, steps in (4.0, 2), (1.5, 5):
        slow = SlowdownSpec("constant", ranks=(0,), factor=factor)
        shares = shares_of(train(4, KIND, BATCH, slow))
        assert shares.count([BATCH] * 4) == steps


def test_no_worker_exceeds_max_batch():
    slow = SlowdownSpec("constant", ranks=(0,), factor=4.0)
    records = train(4, KIND, BATCH, slow, settings={"max_batch": 14})
    assert shares_of(records)[-1] == [10, 14, 14, 14]


@pytest.mark.slow
@pytest.mark.parametrize(("fixed", "slowdown"), [(0.0, 16 / 13), (0.5, 4 * 7 / 13)])
def test_step_time_follows_the_fixed_fraction(fixed, slowdown, tmp_path):
    """With half of the time fixed, one sample takes the straggler 4 (1/2 + 1/26)."""
    compute = {"mode": "emulated", "seconds": SECONDS, "fixed_fraction": fixed}
    db.simulate(study(compute=compute), results=tmp_path, progress=False)
    (path,) = tmp_path.rglob("trace.h5")
    durations = open_trace(path)["duration"]
    assert np.median(durations[:, 20:]) == pytest.approx(slowdown * SECONDS, rel=0.01)
    with pytest.raises(TraceError, match="batch sizes followed its timing"):
        RecordedRun(path)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("algorithm.max_batch=12", "at least problem.batch, which is 13"),
        ("study.ranks_per_worker=2", "needs workers of one rank"),
        ("problem.shards.by=dirichlet", "needs problem.shards.by even"),
    ],
)
def test_settings_that_cannot_be_balanced_are_rejected(change, message):
    with pytest.raises(ConfigError, match=message):
        db.read_study(study(), [change])


@pytest.mark.parametrize("ranks", [1, 2, 3])
@pytest.mark.parametrize("momentum", [0.0, 0.9])
def test_buckets_change_no_step(ranks, momentum):
    slow = SlowdownSpec("constant", ranks=(0,), factor=4.0)
    optimizer = OptimizerSpec(lr=0.01, momentum=momentum)
    records = train(
        ranks, KIND, BATCH, slow, settings={"buckets": 3}, optimizer=optimizer
    )
    (single,) = train(1, "allreduce", ranks * BATCH, optimizer=optimizer)
    assert ranks == 1 or shares_of(records)[-1][0] < BATCH / 2
    for record in records:
        np.testing.assert_allclose(record.models, single.models, rtol=0, atol=1e-10)


def test_every_reported_part_is_weighted_once():
    slow, spec = (
        SlowdownSpec("constant", (0,), 4.0),
        ProblemSpec("quadratic", batch=BATCH),
    )
    options = {"slowdown": slow, "spec": spec, "settings": {"buckets": 4}, "steps": 6}
    records = World(3).run(lambda f: run_rank(f, KIND, compute=SECONDS, **options))
    weights = np.array(shares_of(records)).T / (3 * BATCH)
    gradients = np.array([record.gradients for record in records])
    assert weights[0, -1] < 1 / 6
    expected = records[0].models[0] - 0.1 * np.einsum("rs,rsd->d", weights, gradients)
    np.testing.assert_allclose(records[0].final, expected, rtol=0, atol=1e-14)


@pytest.mark.slow
def test_buckets_hide_the_all_reduce_behind_the_backward_pass(tmp_path):
    """The all-reduce takes 0.48 gradient times; an eighth of it remains visible."""
    tables = {
        "algorithm": {"kind": KIND, "buckets": 8},
        "problem": {"kind": "message", "dimension": 1024, "layers": 32, "batch": BATCH},
        "compute": {"mode": "emulated", "seconds": 0.25},
        "network": {"preset": "ethernet-10", "wire_bytes": 100_000_000},
    }
    db.simulate(study(**tables), results=tmp_path, progress=False)
    (path,) = tmp_path.rglob("trace.h5")
    step = np.median(open_trace(path)["duration"][:, 20:])
    assert step == pytest.approx(0.25 * 16 / 13 + 0.12 / 8, rel=0.02)

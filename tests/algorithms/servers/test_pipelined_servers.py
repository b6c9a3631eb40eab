"""Synchronous servers in chunks and on several ranks: the same bits, in less time."""

import numpy as np
import pytest

import dsgd_bench as db
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.support import LoopLayout, why_unsupported
from dsgd_bench.config import read_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.spec.trial import OptimizerSpec, SlowdownSpec
from dsgd_bench.testing.case import Case
from dsgd_bench.testing.harness import final_global_model, run_rank, worker_records
from dsgd_bench.trace.reader import open_trace
from tests.support.worlds import Ranks

KINDS = {"ssgd": {}, "odsgd": {"warmup": 2}}
OPTIMIZERS = {
    "momentum": OptimizerSpec(lr=0.1, momentum=0.9, weight_decay=0.01),
    "adam": OptimizerSpec("adam", lr=0.05),
}
GRADIENT_SECONDS, MODEL_SECONDS = 0.01, 0.08


def train(kind, workers, settings, seed=0, **options):
    settings = KINDS[kind] | settings
    options = {"steps": 6, "optimizer": OPTIMIZERS["momentum"], **options}
    world = World(workers + settings.get("servers", 1), seed=seed)
    return world.run(lambda f: run_rank(f, kind, settings=settings, **options))


def assert_same_models(actual, expected):
    for record, reference in zip(*map(worker_records, (actual, expected)), strict=True):
        np.testing.assert_array_equal(record.models, reference.models)
        np.testing.assert_array_equal(
            record.column("staleness"), reference.column("staleness")
        )
    np.testing.assert_array_equal(*map(final_global_model, (actual, expected)))


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("optimizer", OPTIMIZERS)
@pytest.mark.parametrize(
    ("workers", "servers", "chunks"),
    [(1, 1, 3), (3, 1, 7), (2, 1, 100), (5, 2, 1), (5, 2, 3), (2, 3, 2), (2, 8, 2)],
)
def test_models_do_not_depend_on_servers_or_chunks(
    kind, optimizer, workers, servers, chunks
):
    options = {"optimizer": OPTIMIZERS[optimizer]}
    settings = {"servers": servers, "chunks": chunks}
    slow = SlowdownSpec("heavy-tailed", factor=2.0)
    actual = train(kind, workers, settings, seed=1, slowdown=slow, **options)
    assert_same_models(actual, train(kind, workers, {}, **options))


@pytest.mark.library
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("wire", [{}, {"communication_dtype": "bfloat16"}])
def test_chunks_give_the_same_models_on_every_fabric(world: Ranks, kind, wire):
    case, settings = (
        Case(kind, min(3, world.max_ranks), ranks=world),
        KINDS[kind] | wire,
    )
    options = {"steps": 5, "optimizer": OPTIMIZERS["momentum"]}
    whole = case.walk(settings=settings, **options)
    assert_same_models(case.walk(settings=settings | {"chunks": 6}, **options), whole)


@pytest.mark.parametrize("kind", KINDS)
def test_chunked_run_resumes_exactly(kind):
    settings, optimizer = KINDS[kind] | {"chunks": 5}, OPTIMIZERS["momentum"]
    first = train(kind, 2, settings, steps=4)
    second = World(3).run(
        lambda f: run_rank(
            f,
            kind,
            settings=settings,
            optimizer=optimizer,
            before=first[f.rank],
            steps=7,
        )
    )
    steps = 4 + len(second[0].rows)
    whole = train(kind, 2, settings, steps=steps)
    assert steps > 5
    np.testing.assert_array_equal(*map(final_global_model, (second, whole)))


def study(kind, workers, servers, chunks, **tables):
    algorithm = {"kind": kind, "servers": servers, "chunks": chunks}
    return {
        "study": {"ranks": workers + servers, "budget": {"steps": 8}},
        "algorithm": algorithm | ({"warmup": 0} if kind == "odsgd" else {}),
        "problem": {"kind": "message", "dimension": 1024},
        "compute": {"mode": "emulated", "seconds": GRADIENT_SECONDS},
        "network": {"preset": "ethernet-10", "wire_bytes": 100_000_000},
    } | tables


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("workers", "servers", "chunks", "models"),
    [(4, 4, 1, 2), (8, 2, 1, 5), (7, 3, 1, 11 / 3), (3, 1, 32, 3), (8, 4, 32, 2)],
)
def test_step_takes_the_time_of_the_busiest_link(
    kind, workers, servers, chunks, models, tmp_path
):
    """Chunks need n/k transfers of a model; whole shards add the largest group's."""
    db.simulate(study(kind, workers, servers, chunks), results=tmp_path, progress=False)
    (path,) = tmp_path.rglob("trace.h5")
    step = np.median(open_trace(path)["duration"][:workers, 3:8])
    limit = models * MODEL_SECONDS + GRADIENT_SECONDS * (kind == "ssgd")
    assert 0.95 * limit <= step <= 1.12 * limit


@pytest.mark.parametrize("kind", KINDS)
def test_chunks_are_rejected_where_the_optimizer_needs_the_whole_model(kind):
    with pytest.raises(
        ConfigError, match=r"remove algorithm\.chunks or optimizer\.clip"
    ):
        db.read_study(study(kind, 2, 1, 4, optimizer={"clip": 1.0}))
    refusal = why_unsupported(ALGORITHMS[kind], {"chunks": 4}, LoopLayout())
    assert refusal.remedy == "set chunks=1"


@pytest.mark.parametrize("kind", ["ssgd", "odsgd", "odsgd-colocated"])
def test_chunks_that_would_never_finish_are_rejected(kind):
    changes = {"algorithm": [{"kind": kind, "chunks": 10**9}], "exclude": []}
    with pytest.raises(ConfigError, match=r"chunks.*4,?096"):
        read_study("standard", changes)

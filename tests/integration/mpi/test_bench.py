"""The benchmark on MPI: both implementations agree, and output is as documented."""

from functools import partial
from typing import Any

import numpy as np
import pytest
from mpi4py import MPI

from dsgd_bench.arrays import plain_loops
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.pairwise.replicas import Replicas
from dsgd_bench.fabric.mpi.fabric import MpiFabric
from dsgd_bench.fabric.mpi.raw_averaging import RawPairAverage
from dsgd_bench.fabric.mpi.raw_traffic import time_patterns
from dsgd_bench.fabric.traffic_patterns import TRAFFIC_PATTERNS
from dsgd_bench.tools.bench.averaging import (
    SCENARIOS,
    AverageOptions,
    benchmark_averaging,
)
from dsgd_bench.tools.bench.exchange import (
    EXCHANGES,
    ExchangeOptions,
    benchmark_exchanges,
)
from dsgd_bench.tools.bench.links import LinkOptions, benchmark_links
from dsgd_bench.tools.bench.recording import RecordingOptions, benchmark_recording
from dsgd_bench.tools.bench.steps import StepOptions, benchmark_steps

pytestmark = pytest.mark.mpi(min_size=2)

LENGTH = 100_003  # several blocks, the last one partial


@pytest.fixture
def pair():
    """Yield a fabric of the first two ranks, or None on the other ranks."""
    world = MPI.COMM_WORLD
    comm: Any = world.Split(0 if world.rank < 2 else MPI.UNDEFINED)
    fabric = None if comm == MPI.COMM_NULL else MpiFabric(comm)
    yield fabric
    if fabric is not None:
        fabric.close()
        comm.Free()


def sgd_update(x, g):
    x -= 0.1 * g


@pytest.mark.parametrize("situation", ["alone", "both"])
def test_replicas_and_baseline_give_same_average(pair, situation):
    if pair is None:
        return
    model = np.random.default_rng(pair.rank).random(LENGTH, np.float32)
    first, second = (
        np.random.default_rng(rank).random(LENGTH, np.float32) for rank in range(2)
    )
    with Replicas(pair, model.copy(), sgd_update) as replicas:
        baseline = RawPairAverage(pair.comm, model)
        for nbytes in (1000, model.nbytes):
            baseline.memory[:] = model
            pair.barrier()
            implementations = (
                partial(replicas.average_with, 1 - pair.rank),
                partial(baseline.average, baseline.blocks(nbytes)),
            )
            times = SCENARIOS[situation](pair, implementations, 3, 1)
            assert [len(series) for series in times] == [3, 3]
            out = np.empty_like(model)
            replicas.read(out)
            np.testing.assert_array_equal(out, (first + second) * np.float32(0.5))
            np.testing.assert_array_equal(out, baseline.memory)
            pair.barrier()
        baseline.close()


def test_baseline_step_averages_updates_and_copies(pair):
    if pair is None:
        return
    x = np.full(5, 2.0 * pair.rank, np.float32)
    out, g = np.zeros(5, np.float32), np.ones(5, np.float32)
    baseline = RawPairAverage(pair.comm, x)
    if pair.rank == 0:
        baseline.step(g, out, 0.25)
    pair.barrier()
    np.testing.assert_array_equal(baseline.memory, 0.75 if pair.rank == 0 else 1.0)
    if pair.rank == 0:
        np.testing.assert_array_equal(out, 0.75)
    pair.barrier()
    baseline.close()


def test_average_prints_the_documented_lines(pair, capsys):
    if pair is None:
        return
    words = ["-i", "6", "-x", "1", "-m", "1K:2K"]
    benchmark_averaging(pair, AverageOptions.from_argv(words))
    lines = capsys.readouterr().out.splitlines()
    if pair.rank != 0:
        assert not lines
        return
    assert lines[0].startswith("# dsgd-bench average")
    assert any(line.startswith("# MPI library: ") for line in lines)
    assert "# Iterations: 6, warm-up 1" in lines
    rows = [line.split() for line in lines if line.split()[0] in ("1024", "2048")]
    assert [row[:2] for row in rows] == [
        [size, situation] for size in ("1024", "2048") for situation in SCENARIOS
    ]
    figures = [line.split() for line in lines if line.startswith("FOM ")]
    names = {name for _, name, _, _ in figures}
    assert {"average_ratio_1KiB_alone", "average_ratio_2KiB_both"} <= names
    assert all(float(value) > 0 for _, name, value, _ in figures if "ratio" in name)
    assert lines[-1] == "dsgd-bench bench average " + " ".join(words)


def test_exchange_names_its_baseline_and_prints_a_row_per_exchange(pair, capsys):
    if pair is None:
        return
    benchmark_exchanges(pair, ExchangeOptions.from_argv(["-m", "4K", "-i", "3"]))
    output = capsys.readouterr().out
    if pair.rank == 0:
        assert f"# raw: {plain_loops.describe()}" in output
        assert set(EXCHANGES) <= {line.split()[0] for line in output.splitlines()}


def test_steps_prints_a_row_per_exchange(pair, capsys):
    if pair is None:
        return
    benchmark_steps(pair, StepOptions.from_argv(["-i", "3", "-x", "1"]))
    lines = capsys.readouterr().out.splitlines()
    if pair.rank != 0:
        assert not lines
        return
    assert lines[0].startswith("# dsgd-bench steps")
    rows = {line.split()[0]: line.split()[1:3] for line in lines if "#" not in line}
    for algorithm in ("allreduce", "adpsgd"):
        framework, baseline = map(float, rows[algorithm])
        assert framework > 0
        assert baseline > 0
    assert lines[-1] == "dsgd-bench bench steps -i 3 -x 1"


def test_steps_compares_both_widths_of_five_forms_on_two_transports(pair, capsys):
    if pair is None:
        return
    argv = ["--sixteen-bits", "20000", "-i", "1", "-x", "0"]
    benchmark_steps(pair, StepOptions.from_argv(argv))
    lines = capsys.readouterr().out.splitlines()
    rows = [line.split()[2:] for line in lines if line.split()[1] in ("shared", "mpi")]
    assert len(rows) == (10 if pair.rank == 0 else 0)
    for exact, rounded, ratio in rows:
        assert float(ratio) == pytest.approx(float(rounded) / float(exact), 0.02, 0.01)


def test_average_requires_two_ranks():
    alone = MpiFabric(MPI.COMM_SELF)
    with pytest.raises(ConfigError, match="runs on 2 ranks, not 1"):
        benchmark_averaging(alone, AverageOptions())
    alone.close()


def test_recording_prints_the_documented_lines(pair, capsys, tmp_path, monkeypatch):
    if pair is None:
        return
    monkeypatch.setattr("dsgd_bench.trace.shard.FLUSH_PERIOD_SECONDS", 0.02)
    options = RecordingOptions(
        ranks=2, iterations=1, warm_up=0, steps=120, folder=tmp_path
    )
    benchmark_recording(pair, options)
    lines = capsys.readouterr().out.splitlines()
    if pair.rank != 0:
        assert not lines
        return
    figures = {
        words[1]: float(words[2])
        for words in map(str.split, lines)
        if words[0] == "FOM"
    }
    assert figures.keys() >= {"recording_share", "recording_share_direct", "close_step"}
    assert figures["flush"] > 0, "the run is longer than the time between two flushes"
    assert figures["span_gap"] < 1


@pytest.fixture
def world_fabric():
    """Yield a fabric of all ranks."""
    fabric = MpiFabric(MPI.COMM_WORLD)
    yield fabric
    fabric.close()


def test_links_prints_a_row_per_traffic_pattern(world_fabric, capsys):
    words = ["-n", str(world_fabric.size), "-i", "2", "-m", "1K"]
    benchmark_links(world_fabric, LinkOptions.from_argv(words))
    lines = capsys.readouterr().out.splitlines()
    if world_fabric.rank != 0:
        assert not lines
        return
    assert lines[0].startswith("# dsgd-bench links")
    rows = [line.split() for line in lines if not line.startswith(("#", "FOM"))]
    assert [row[0] for row in rows[:-1]] == list(TRAFFIC_PATTERNS)
    names = {line.split()[1] for line in lines if line.startswith("FOM ")}
    assert {"links_message_1KiB", "links_all_reduce_1KiB"} <= names
    assert lines[-1] == "dsgd-bench bench links " + " ".join(words)


def test_pattern_timing_stops_at_time_budget(world_fabric):
    samples = time_patterns(
        world_fabric, ["ring"], 1024, iterations=50, budget_seconds=0.0
    )
    assert world_fabric.gather(samples) == [samples] * world_fabric.size
    assert len(samples["ring"]) == 1


def test_links_rejects_single_rank():
    alone = MpiFabric(MPI.COMM_SELF)
    with pytest.raises(ConfigError, match="at least 2 ranks"):
        benchmark_links(alone, LinkOptions())
    alone.close()

"""A short probe on real ranks: all measurements are present and plausible."""

from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
import numpy as np
import pytest
from mpi4py import MPI

from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.codecs import CODECS
from dsgd_bench.fabric.mpi.fabric import MpiFabric
from dsgd_bench.fabric.mpi.raw_averaging import create_user_memory_window
from dsgd_bench.fabric.mpi.window import MpiVectorWindow
from dsgd_bench.spec import machine_profile
from dsgd_bench.tools.probe import compute, contention
from dsgd_bench.tools.probe.operations import (
    COLLECTIVE_OPERATIONS,
    PAIR_OPERATIONS,
    VECTOR_OPERATIONS,
    WORD_OPERATIONS,
)
from dsgd_bench.tools.probe.runner import Probe, choose_group_sizes
from dsgd_bench.tools.probe.sampling import ProbeOptions

pytestmark = pytest.mark.mpi(min_size=2)

SIZES = (8, 4096, 262_144)


@pytest.fixture
def fabric() -> Iterator[MpiFabric]:
    found = MpiFabric(MPI.COMM_WORLD)
    yield found
    found.close()


@pytest.fixture
def folder() -> Iterator[Path]:
    """Yield a per-rank directory; all ranks would clean up pytest's concurrently."""
    with TemporaryDirectory() as path:
        yield Path(path)


def options(output: Path) -> ProbeOptions:
    return ProbeOptions(
        SIZES, iterations=5, warm_up=1, percentiles=(), full=False, output=output
    )


def test_probe_writes_complete_profile(fabric, folder, monkeypatch):
    monkeypatch.setattr(compute, "TIMED_PROBLEMS", ("quadratic", "softmax"))
    stages: list[str] = []

    def begins(name):
        stages.append(name)
        return nullcontext()

    probe = Probe(fabric, options(folder / "profile.json"))
    found, series = probe.run(begins)
    lines = probe.report(found, series)
    assert len(stages) == len(set(stages)) == probe.stages
    if fabric.rank:
        return

    assert (found.ranks, found.nodes, found.ranks_per_node) == (
        fabric.size,
        1,
        fabric.size,
    )
    (pair,) = found.pairs.values()
    assert set(pair) == set(PAIR_OPERATIONS)
    assert (
        list(found.allreduce)
        == list(found.neighborhood)
        == choose_group_sizes(fabric.size)
    )
    for one in (*pair.values(), *found.allreduce.values()):
        assert min(one.medians) > 0
        assert min(one.samples) >= 1
        assert np.all(np.less_equal(one.p10, one.medians))
        assert np.all(np.less_equal(one.medians, one.p90))
        assert one.overhead > 0
        assert one.seconds >= 0
        assert one.residual_median <= one.residual_max
    for name in WORD_OPERATIONS:
        assert pair[name].sizes == (8,)
    for name in (*VECTOR_OPERATIONS, "send_receive", *COLLECTIVE_OPERATIONS):
        assert pair[name].sizes == SIZES
        assert np.isfinite(pair[name].rate)
        assert pair[name].rate >= 0  # 0 where noise hides the slope
    assert set(found.updates) == {"update", "busy_update"}
    assert found.updates["update"].sizes == (max(SIZES),)
    assert set(found.gradients) == {"quadratic", "softmax"}
    assert all(time.seconds > 0 for time in found.gradients.values())
    assert 0 < found.timer < 1e-4
    assert found.provenance["mpi_library"]

    assert lines[0].startswith("# dsgd-bench probe")
    assert any("no far pair" in line for line in lines)
    assert any(line.startswith("262144 ") for line in lines)

    found.write(folder / "profile.json")
    read = machine_profile.read_profile(folder / "profile.json")
    assert read.pairs == found.pairs
    assert read.allreduce == found.allreduce
    spec = read.network(fabric.size)
    assert (spec.name, spec.ranks_per_node) == ("profile", fabric.size)
    assert spec.update.rate > 0
    assert spec.update.busy_rate > 0
    assert spec.update.codecs.keys() == CODECS.keys()
    assert all(min(one.encode, one.decode) > 0 for one in spec.update.codecs.values())
    assert set(spec.intra_node.operations) == {
        "get",
        "put",
        "accumulate",
        "fetch",
        "word",
    }


def test_first_rank_of_each_node_times_patterns(fabric, folder, monkeypatch):
    nodes = ["a", "b", "a", "c", *range(fabric.size)][: fabric.size]
    monkeypatch.setattr(
        "dsgd_bench.tools.probe.runner._identify_nodes", lambda _: nodes
    )
    found = Probe(fabric, options(folder / "profile.json"))._measure_contention()
    assert (found is None) == (fabric.rank == 2)
    if found is not None:
        assert found.nodes == len(set(nodes))
        assert list(found.patterns) == list(contention.build_patterns(found.nodes))
        assert all(time.measured > 0 for time in found.patterns.values())
        assert (
            msgspec.json.decode(msgspec.json.encode(found), type=type(found)) == found
        )


def test_allocated_windows_progress_within_node(fabric, folder):
    probe = Probe(fabric, options(folder / "profile.json"))
    found = probe._test_rma_progress(lambda _: nullcontext())
    assert set(found) == ({"near"} if fabric.rank in (0, 1) else set())
    for flavors in found.values():
        assert set(flavors) == {"allocate", "create"}
        for operations in flavors.values():
            assert set(operations) == {*VECTOR_OPERATIONS, *WORD_OPERATIONS}
        assert {answer.verdict for answer in flavors["allocate"].values()} == {
            "passive"
        }


def test_user_memory_window_gives_same_results(fabric):
    """Otherwise their timings would not isolate the effect of window creation."""
    window = MpiVectorWindow(fabric, 4, np.dtype(np.float32), create_user_memory_window)
    target = (fabric.rank + 1) % fabric.size
    window.accumulate(np.full(4, 2.0, np.float32), target, slice(0, 4))
    window.flush(target)
    fabric.barrier()
    window.sync()
    np.testing.assert_array_equal(window.memory, 2.0)
    fabric.barrier()
    window.free()


@pytest.mark.parametrize("output", ["none/profile.json", "."])
def test_rejects_unwritable_output_before_measuring(fabric, folder, output):
    with pytest.raises(ConfigError, match="cannot be written: choose another --output"):
        Probe(fabric, options(folder / output))


def test_rejects_vectors_that_exceed_memory(fabric, folder):
    too_large = ProbeOptions((8, 2**50), 5, 1, (), full=False, output=folder / "p")
    with pytest.raises(ConfigError, match=r"ranks on a node need [\d.e+]+ GiB"):
        Probe(fabric, too_large)


def test_split_contains_given_ranks(fabric):
    last = fabric.size - 1
    part = fabric.split([0, last])
    assert (part is not None) == (fabric.rank in (0, last))
    if part is not None:
        assert part.size == 2
        assert part.gather(fabric.rank) == [0, last]
        part.close()

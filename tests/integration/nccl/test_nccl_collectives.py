"""Selection, accounting and failures of NCCL: CuPy's binding over a mock library."""

import ctypes
import os
import threading
import time
from contextlib import suppress
from unittest.mock import Mock

import numpy as np
import pytest
from mpi4py import MPI

from dsgd_bench.errors import ConfigError, FabricError
from dsgd_bench.exchanges.checkpoint_state import CheckpointState
from dsgd_bench.exchanges.collective.compressed_allreduce import CompressedAllReduce
from dsgd_bench.exchanges.collective.deferred_compressed_allreduce import (
    DeferredCompressedAllReduce,
)
from dsgd_bench.fabric.mpi import job_cache
from dsgd_bench.fabric.mpi.fabric import MpiFabric
from dsgd_bench.fabric.mpi.group import RankGroup
from dsgd_bench.spec.machine import GpuSpec
from dsgd_bench.tools.bench import transports
from dsgd_bench.trial import devices
from tests.support.gpu import mock_gpu, mock_nccl

pytestmark = pytest.mark.mpi(min_size=2)

SHORT_SECONDS = 0.2
"""Timeout of the waits that a test expects to expire."""


@pytest.fixture
def nccl():
    """Return the mock library, and check that the test frees every communicator."""
    library = mock_nccl.install()
    library.calls.clear()
    with mock_gpu.installed():
        yield library
    library.faults.clear()
    assert not library.open


@pytest.fixture
def fabric():
    fabric = MpiFabric(MPI.COMM_WORLD)
    yield fabric
    fabric.close()


def connect(fabric, collectives="auto", *, shared=False, timeout=None, model_bytes=0):
    gpu = mock_gpu.Gpu(0 if shared else fabric.rank)
    spec = GpuSpec(collectives=collectives, nccl_timeout=timeout)
    return devices.with_transport(fabric, gpu, "staged", model_bytes, spec)


def check_average(device):
    x = device.gpu.put(np.full(11, float(device.rank)))
    device.average(x)
    np.testing.assert_allclose(x.get(), (device.size - 1) / 2)


def check_fallback(device, reason):
    assert device.collectives.library == "mpi"
    assert reason in device.collectives.why
    check_average(device)


def test_provenance_has_the_library_its_version_and_its_network(nccl, fabric):
    environment = dict(os.environ)
    device = connect(fabric)
    device.gpu.describe = lambda: {
        "name": "mock",
        "cupy": 14,
        "platform": "CUDA",
        "runtime": 12,
    }
    assert devices.describe(device, device.gpu)["gpu_collectives"] == {
        "library": "nccl",
        "why": "NCCL works",
        "version": "2.30.7",
        "network": mock_nccl.NETWORK,
    }
    assert os.environ == environment
    device.close()
    assert (nccl.calls["CommDestroy"], nccl.calls["CommAbort"]) == (1, 0)


def test_collectives_use_nccl_and_are_accounted_like_those_of_mpi(nccl, fabric):
    def traffic_of(collectives):
        device, ledger = connect(fabric, collectives), fabric.ledger
        device.connect_all_pairs()
        nccl.calls.clear()
        x, y = (device.gpu.put(np.ones(4 * fabric.size, np.float32)) for _ in range(2))
        before = ledger.traffic.bytes_out, ledger.traffic.messages_in
        transfer = ledger.training.transfer
        device.average(x)
        with device.averaging(x), device.averaging(y):
            pass
        device.all_gather(x)
        device.all_to_all(x, y)
        device.close()
        assert ledger.training.transfer > transfer
        after = ledger.traffic.bytes_out, ledger.traffic.messages_in
        return np.subtract(after, before).tolist()

    expected = traffic_of("mpi")
    assert not nccl.calls
    assert traffic_of("nccl") == expected
    calls = [nccl.calls[name] for name in ("AllReduce", "AllGather", "Send")]
    assert calls == [3, 1, fabric.size]


@pytest.mark.parametrize(
    ("collectives", "transport", "path"),
    [("nccl", "auto", "nccl"), ("mpi", "auto", "ipc"), ("mpi", "staged", "staged")],
)
def test_a_group_broadcasts_and_reduces(nccl, fabric, collectives, transport, path):
    group, gpu = RankGroup(fabric, fabric.size), mock_gpu.Gpu(fabric.rank)
    spec = GpuSpec(collectives=collectives, transport=transport)
    group.vectors = devices.group_vectors(group, gpu, 7, np.float32, "auto", spec)
    nccl.calls.clear()
    x, g = group.vectors.model, group.vectors.gradient
    if group.leaders:
        x, g = (gpu.put(np.arange(7, dtype=np.float32)) for _ in range(2))
    group.share(x)
    g[...] = x + fabric.rank
    for part in (slice(3, 7), slice(3, 3)):
        group.start_average(g, part)
    assert all(group.wait_for_average() for _ in range(2))
    group.average(g, slice(0, 3))
    if group.leaders:
        mean = np.arange(7) + (fabric.size - 1) / 2
        np.testing.assert_allclose(g.get(), mean, rtol=1e-6)
        assert group.provenance["gpu_group_collectives"]["library"] == collectives
        assert group.provenance["group_transport"] == path
    calls = nccl.calls["Broadcast"], nccl.calls["Reduce"]
    assert calls == ((1, 2) if collectives == "nccl" else (0, 0))
    group.close()


def test_the_transport_benchmark_has_a_row_for_nccl(nccl, fabric, monkeypatch, capsys):
    if (pair := fabric.split([0, 1])) is None:
        return
    gpu = mock_gpu.Gpu(pair.rank)
    gpu.limit_memory = lambda *_: None
    gpu.describe = lambda: dict.fromkeys(("name", "ranks", "mps", "cupy", "driver"), 1)
    monkeypatch.setattr(transports.arrays, "get_device", lambda *_: gpu)
    monkeypatch.setattr(transports, "GPU_TRANSPORTS", (transports.NCCL,))
    options = transports.TransportOptions(sizes=(1024,), iterations=3, warm_up=1)
    transports.benchmark_transports(pair, options)
    pair.close()
    assert nccl.calls["AllReduce"] >= 4
    if pair.rank == 0:
        output = capsys.readouterr().out
        assert f"nccl: version 2.30.7, network {mock_nccl.NETWORK}" in output
        assert "FOM transport_all_reduce_nccl_1KiB" in output


def test_host_vectors_stay_with_mpi(nccl, fabric):
    device, x = connect(fabric), np.full(3, float(fabric.rank))
    nccl.calls.clear()
    device.average(x)
    np.testing.assert_allclose(x, (fabric.size - 1) / 2)
    assert not nccl.calls
    device.close()


def test_a_waiting_rank_drives_mpi_progress(nccl, fabric, monkeypatch):
    """The other ranks enter the all-reduce only after rank 0 has entered MPI."""
    device, requests = connect(fabric), []

    def release_others():
        requests[:] = requests or [fabric.comm.Ibarrier()]
        requests[0].Test()

    if fabric.rank == 0:
        monkeypatch.setattr(fabric, "drive_progress", release_others)
    else:
        fabric.barrier()
    check_average(device)
    MPI.Request.Waitall(requests)
    device.close()


def test_ranks_that_share_a_gpu(nccl, fabric, monkeypatch):
    reason = f"{fabric.size} ranks share a GPU, and NCCL needs one GPU per rank"
    monkeypatch.delenv("NCCL_MULTI_RANK_GPU_ENABLE", raising=False)
    check_fallback(connect(fabric, shared=True), reason)
    with pytest.raises(ConfigError, match=f"gpu.collectives is 'nccl', but {reason}"):
        connect(fabric, "nccl", shared=True)
    monkeypatch.setenv("NCCL_MULTI_RANK_GPU_ENABLE", "1")
    connect(fabric, "nccl", shared=True).close()
    monkeypatch.setattr(mock_nccl, "VERSION_CODE", 22907)
    check_fallback(connect(fabric, shared=True), reason)


def test_ranks_with_distinct_host_ids_may_share_a_gpu(nccl, fabric, monkeypatch):
    monkeypatch.delenv("NCCL_MULTI_RANK_GPU_ENABLE", raising=False)
    monkeypatch.setenv("NCCL_HOSTID", "one")
    check_fallback(connect(fabric, shared=True), "ranks share a GPU")
    monkeypatch.setenv("NCCL_HOSTID", f"host{fabric.rank}")
    device = connect(fabric, "nccl", shared=True)
    check_average(device)
    device.close()


def test_no_rank_enters_nccl_if_one_lacks_the_library(nccl, fabric, monkeypatch):
    monkeypatch.setattr("cupy.cuda.nccl.available", fabric.rank != 1)
    check_fallback(connect(fabric), "on rank 1, libnccl.so.2 cannot be loaded")
    with pytest.raises(ConfigError, match=r"pip install nvidia-nccl-cu12"):
        connect(fabric, "nccl")
    assert not nccl.calls["CommInitRankConfig"]


def test_all_ranks_fall_back_if_nccl_cannot_listen(nccl, fabric):
    def refuse(*_):
        nccl.log("WARN no socket interface found")
        return mock_nccl.SYSTEM_ERROR

    nccl.faults["GetUniqueId"] = refuse
    check_fallback(connect(fabric), "no socket interface found")


def test_all_ranks_fall_back_if_one_gets_a_wrong_result(nccl, fabric):
    def skip_the_output(comm, stream, source, _target, *rest):
        nccl.AllReduce(comm, stream, source, elsewhere.ctypes.data, *rest)

    elsewhere = np.empty(4096)
    if fabric.rank == 0:
        nccl.faults["AllReduce"] = skip_the_output
    check_fallback(connect(fabric), "on rank 0, NCCL's self-test returned a wrong")


@pytest.fixture
def blocked_construction(nccl):
    """Block in the construction of communicators until the test ends."""
    released = threading.Event()

    def block(*_):
        released.wait()
        return mock_nccl.SYSTEM_ERROR

    nccl.faults["CommInitRankConfig"] = block
    yield
    released.set()


@pytest.mark.usefixtures("blocked_construction")
def test_all_ranks_fall_back_if_construction_hangs(nccl, fabric, monkeypatch):
    from dsgd_bench.fabric.gpu import nccl_setup

    monkeypatch.setattr(nccl_setup, "AGREEMENT_TIMEOUT_FACTOR", 200)
    check_fallback(connect(fabric, timeout=SHORT_SECONDS), "no completion within 0.2 s")


@pytest.mark.usefixtures("blocked_construction")
def test_no_rank_waits_for_the_timeout_after_another_has_failed(nccl, fabric):
    if fabric.rank == 1:
        nccl.faults["CommInitRankConfig"] = lambda *_: mock_nccl.SYSTEM_ERROR
    check_fallback(connect(fabric, timeout=1e6), "on rank 1, NCCL's set-up failed")


@pytest.mark.parametrize("name", ["AllReduce", "Reduce", "Broadcast", "AllGather"])
def test_a_failed_connection_leaves_no_communicator(nccl, fabric, name):
    """Rank 1 fails to connect, and the others block until they are aborted."""

    def connect_ranks(comm, *_):
        side.Barrier()
        while fabric.rank != 1 and comm in nccl.open:
            time.sleep(0.002)
        return mock_nccl.SYSTEM_ERROR

    side = MPI.COMM_WORLD.Dup()
    nccl.faults[name] = connect_ranks
    check_fallback(connect(fabric, timeout=1e6), "on rank 1, NCCL's set-up failed")
    assert not nccl.open
    side.Free()


def test_a_communicator_that_is_built_too_late_is_aborted(nccl, fabric, monkeypatch):
    from dsgd_bench.fabric.gpu import nccl_setup

    def build_late(*arguments):
        gave_up.wait()
        return nccl.CommInitRankConfig(*arguments)

    def abort(*arguments):
        nccl.CommAbort(*arguments)
        aborted.set()

    gave_up, aborted = threading.Event(), threading.Event()
    monkeypatch.setattr(nccl_setup, "AGREEMENT_TIMEOUT_FACTOR", 200)
    nccl.faults.update(CommInitRankConfig=build_late, CommAbort=abort)
    check_fallback(connect(fabric, timeout=SHORT_SECONDS), "no completion")
    gave_up.set()
    assert aborted.wait(60)
    assert not nccl.calls["AllReduce"]


def test_all_reduces_run_in_the_switch_and_are_connected_in_advance(nccl, fabric):
    nccl.algorithms.clear()
    device = connect(fabric, model_bytes=4 * 1000)
    connected = set(nccl.algorithms)
    for size in (1000, 300, 7):
        x = device.gpu.put(np.full(size, fabric.rank, np.float32))
        device.average(x)
        with device.averaging(x):
            pass
        np.testing.assert_allclose(x.get(), (fabric.size - 1) / 2, rtol=1e-6)
    assert nccl.algorithms == connected
    assert {algorithm for algorithm, _ in connected} == {"NVLS"}
    device.close()


def test_the_self_test_is_capped_and_times_each_collective(nccl, fabric, monkeypatch):
    from dsgd_bench.fabric.gpu import nccl_setup

    wait = Mock(wraps=nccl_setup.wait_for_collective)
    monkeypatch.setattr(nccl_setup, "wait_for_collective", wait)
    monkeypatch.setattr(nccl_setup, "MAX_WARM_UP_BYTES", 4096)
    connect(fabric, "nccl", model_bytes=28 * 10**9).close()
    assert nccl.calls["AllReduce"] == 1 + 11  # 1024, 512, ..., 1 elements
    assert wait.call_count >= nccl.calls["AllReduce"]


def test_only_an_all_to_all_connects_all_pairs(nccl, fabric):
    released = threading.Event()
    nccl.faults["Send"] = lambda *_: released.wait() and mock_nccl.SYSTEM_ERROR
    device = connect(fabric, "nccl")
    check_average(device)
    device._nccl._timeout = SHORT_SECONDS
    x = device.gpu.put(np.ones(fabric.size))
    with pytest.raises(FabricError, match=r"all-to-all failed .*collectives='mpi'"):
        device.all_to_all(x, x.copy())
    released.set()
    while not nccl.calls["GroupEnd"]:
        time.sleep(0.002)


def test_a_deferred_compressed_average_connects_during_its_set_up(nccl, fabric):
    device, traffic = connect(fabric), fabric.ledger.traffic
    x, before = device.gpu.put(np.ones(40, np.float32)), traffic.bytes_out
    arguments = [slice(0, 40)], ("sign", 1.0), CheckpointState()
    DeferredCompressedAllReduce(device, x, *arguments, late=False).close()
    assert (nccl.calls["Send"], traffic.bytes_out) == (fabric.size, before)
    device.close()


def test_compressed_blocks_are_multiples_of_16_bytes(nccl, fabric):
    def all_gather(*arguments):
        counts.append(arguments[4])
        return nccl.AllGather(*arguments)

    device, counts = connect(fabric), []
    nccl.faults["AllGather"] = all_gather
    for size in (17, 40, 101):
        x = device.gpu.put(np.ones(size, np.float32))
        options = {"feedback": True, "state": CheckpointState()}
        CompressedAllReduce(device, x, "sign", 1.0, **options).average(x)
    assert [count % 16 for count in counts] == [0, 0, 0]
    device.close()


def test_errors_name_the_rank_in_the_job(nccl, fabric):
    if (last := fabric.split([fabric.size - 1])) is None:
        return
    device = connect(last, "nccl")
    nccl.faults["AllReduce"] = lambda *_: mock_nccl.SYSTEM_ERROR
    with pytest.raises(
        FabricError, match=f"failed on rank {fabric.size - 1} "
    ) as error:
        check_average(device)
    assert "timeout of DistributedOptimizer" in str(error.value)


@pytest.mark.usefixtures("blocked_construction")
def test_a_rank_that_stops_during_construction_hangs_nobody(fabric, monkeypatch):
    from dsgd_bench.fabric.gpu import nccl_setup

    def stay_away(*_):
        MPI.COMM_WORLD.Barrier()
        raise FabricError("stopped responding")

    if fabric.rank == 1:
        monkeypatch.setattr(nccl_setup._SelfTest, "run", stay_away)
    with pytest.raises(FabricError, match="stopped responding") as error:
        connect(fabric, timeout=SHORT_SECONDS)
    if fabric.rank != 1:
        assert fabric.broken
        MPI.COMM_WORLD.Barrier()
    # Complete the vote that the others have given up; `error` keeps its buffers alive.
    votes = next(e.locals["votes"] for e in error.traceback if "votes" in e.locals)
    while not votes._poll() and votes._vote_done:
        pass


def overlap_two_averages(device, x):
    with device.averaging(x[:3]), device.averaging(x[3:]):
        pass


@pytest.mark.parametrize(
    "collective",
    [
        lambda device, x: device.average(x),
        overlap_two_averages,
        lambda device, x: device.all_gather(x),
        lambda device, x: device.all_to_all(x, x.copy()),
    ],
    ids=["average", "averaging", "all_gather", "all_to_all"],
)
def test_a_rank_that_never_arrives_hangs_nobody(nccl, fabric, collective):
    device = connect(fabric)
    device._nccl._timeout = SHORT_SECONDS  # the set-up must not depend on the load
    if fabric.rank != 1:
        with pytest.raises(FabricError, match=r"no completion within 0\.2 s"):
            collective(device, device.gpu.put(np.ones(4 * fabric.size)))
        assert device.broken
        assert nccl.calls["CommAbort"] == 1
    device.close()


def test_an_asynchronous_error_aborts_the_communicator(nccl, fabric):
    def report_lost_peer(_comm, status, *_):
        ctypes.c_int.from_address(status).value = mock_nccl.REMOTE_ERROR

    device = connect(fabric)
    nccl.faults["CommGetAsyncError"] = report_lost_peer
    with pytest.raises(FabricError, match=r"all-reduce failed on rank \d .*REMOTE"):
        check_average(device)
    assert nccl.calls["CommAbort"] == 1


# --- one communicator for all trials of a job


def run_trial(job, ranks=None, **options):
    """Average on a new fabric over `ranks`, as a trial does; return the library."""
    if (part := job.split(ranks or range(job.size))) is None:
        return None
    device = connect(part, **options)
    check_average(device)
    device.close()
    part.close()
    assert part.ledger.traffic.bytes_out or part.size == 1
    return device.collectives


def test_a_job_builds_one_communicator_for_each_set_of_ranks(nccl, fabric):
    def run_group():
        group, gpu = RankGroup(fabric, 1), mock_gpu.Gpu(fabric.rank)
        spec = GpuSpec(collectives="nccl")
        group.vectors = devices.group_vectors(group, gpu, 7, np.float32, "auto", spec)
        group.close()

    with job_cache.keep_setup(fabric):
        for _ in range(2):
            assert run_trial(fabric).library == "nccl"
            run_trial(fabric, [0], collectives="nccl")  # also the group of rank 0
            run_group()
        assert len(nccl.open) == nccl.calls["CommInitRankConfig"] == 2
    assert (nccl.calls["CommDestroy"], nccl.calls["CommAbort"]) == (2, 0)


def test_a_kept_communicator_is_tested_again_only_for_a_larger_model(nccl, fabric):
    all_reduces = []
    with job_cache.keep_setup(fabric):
        for elements in (4, 16, 16, 4):
            before = nccl.calls["AllReduce"]
            run_trial(fabric, model_bytes=4 * elements)
            all_reduces.append(nccl.calls["AllReduce"] - before)
    assert all_reduces == [1 + 3 + 1, 1 + 5 + 1, 1, 1]  # the check, halvings, the trial
    assert nccl.calls["CommInitRankConfig"] == 1


def test_a_job_does_not_repeat_a_failed_set_up(nccl, fabric):
    nccl.faults["CommInitRankConfig"] = lambda *_: mock_nccl.SYSTEM_ERROR
    with job_cache.keep_setup(fabric):
        first, second = run_trial(fabric), run_trial(fabric)
    assert first == second
    assert "NCCL's set-up failed" in second.why
    assert nccl.calls["GetUniqueId"] == (fabric.rank == 0)


def test_a_communicator_is_replaced_after_a_failure_on_one_rank(nccl, fabric):
    with job_cache.keep_setup(fabric):
        failing = fabric.split(range(fabric.size))
        device = connect(failing)
        failing.broken = fabric.rank == 1
        device.close()
        failing.close()
        assert run_trial(fabric).library == "nccl"
    calls = [nccl.calls[x] for x in ("CommInitRankConfig", "CommAbort", "CommDestroy")]
    assert calls == [2, 1, 1]


def test_a_job_that_fails_aborts_its_communicators(nccl, fabric):
    with suppress(FabricError), job_cache.keep_setup(fabric):
        run_trial(fabric)
        raise FabricError("the other ranks may never take part in a destruction")
    assert (nccl.calls["CommDestroy"], nccl.calls["CommAbort"]) == (0, 1)


def test_a_trial_without_collectives_does_not_set_up_nccl(nccl, fabric):
    gpu, spec = mock_gpu.Gpu(fabric.rank), GpuSpec(collectives="nccl")
    device = devices.with_transport(
        fabric, gpu, "staged", 0, spec, has_collectives=False
    )
    check_average(device)
    device.close()
    assert (device.collectives.library, nccl.calls.total()) == ("none", 0)

"""The causes of staging, and requests for GPU-aware MPI, on an emulated GPU."""

import pytest
from mpi4py import MPI

from dsgd_bench.fabric.mpi.fabric import MpiFabric
from tests.support.gpu import mock_gpu

pytestmark = pytest.mark.mpi(min_size=2)


@pytest.fixture
def fabric():
    fabric = MpiFabric(MPI.COMM_WORLD)
    yield fabric
    fabric.close()


@pytest.fixture
def choose(fabric):
    with mock_gpu.installed():
        from dsgd_bench.fabric.gpu.fabric import create_gpu_fabric

        def choose_transport(gpu, *arguments, **options):
            device = create_gpu_fabric(fabric, gpu, *arguments, **options)
            device.close()
            return device.transport

        yield choose_transport


@pytest.mark.parametrize(
    ("status", "kind", "cause"),
    [
        (217, "unsupported", "no peer access"),
        (1, "unsupported", "cannot map"),
        (1, "hidden-gpus", "cannot map"),
    ],
)
def test_only_hidden_gpus_are_blamed_on_the_binding(
    choose, fabric, monkeypatch, status, kind, cause
):
    def refuse(*_):
        error = RuntimeError("refused")
        error.status = status
        raise error

    monkeypatch.setattr(mock_gpu.PeerIpcVector, "__init__", refuse)
    gpu = mock_gpu.Gpu(fabric.rank)
    gpu.number = 0 if kind == "hidden-gpus" else fabric.rank
    transport = choose(gpu, "auto")
    assert (transport.messages, transport.ipc_failure) == ("staged", kind)
    assert cause in transport.windows_why


@pytest.mark.parametrize(("needs_atomics", "path"), [(True, "staged"), (False, "ipc")])
def test_the_driver_may_deny_atomics_that_pass_the_test(
    choose, fabric, needs_atomics, path
):
    gpu = mock_gpu.Gpu(fabric.rank)
    gpu.has_atomics_with = lambda _: fabric.rank > 0
    transport = choose(gpu, "auto", needs_atomics=needs_atomics)
    assert (transport.windows, transport.messages) == (path, "ipc")


@pytest.mark.parametrize("failure", ["", "wrong data"])
def test_a_request_overrides_no_verdict(choose, fabric, failure):
    from dsgd_bench.fabric.gpu.gpu_aware_verdict import Verdict

    hosts = [f"node{rank}" for rank in range(fabric.size)]
    fabric.nodes = lambda: hosts
    mock_gpu.make_gpu_aware(fabric)
    verdict = Verdict(failure, failure, frozenset(hosts))
    transport = choose(mock_gpu.Gpu(), "gpu-aware", verdict=verdict)
    assert transport.messages == ("staged" if failure else "gpu-aware")

"""Device and transport selection without MPI or a GPU."""

from dsgd_bench.arrays import HOST
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.spec.machine import GpuSpec
from dsgd_bench.spec.trial import ComputeSpec
from dsgd_bench.trial import devices


def test_simulated_rank_uses_host_and_keeps_its_fabric():
    def work(fabric):
        device = devices.select_device(fabric, ComputeSpec(), GpuSpec())
        assert device is HOST
        assert devices.with_transport(fabric, device, "auto", 8) is fabric
        return devices.describe(fabric, device)

    assert World(2).run(work) == [{}, {}]

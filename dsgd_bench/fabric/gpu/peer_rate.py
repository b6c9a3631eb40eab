"""The rates of copies from a peer GPU and from the host.

A peer path that works can be slower than host memory, as between the sockets of some
PCIe nodes. The analysis then knows that the path, and not the algorithm, was slow.
"""

from typing import Any

import numpy as np

from dsgd_bench.arrays import cuda, memory
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.gpu.window import GpuWindow

MAX_COPY_BYTES, REPEATS = 2**24, 3


def measure_copy_rates(fabric: Fabric, model_bytes: int) -> dict[str, float]:
    """Return the bit/s from the slowest peer and from the host; collective.

    The ranks are on one host, and all copy at once, as in a step. The window holds at
    most two models, so it fits wherever the algorithm's vectors will.
    """
    nbytes = min(model_bytes, MAX_COPY_BYTES)
    window = GpuWindow(fabric, 2 * nbytes, np.uint8)

    def measure(source: Any) -> float:
        seconds = []
        fabric.barrier()
        for _ in range(REPEATS):
            started = fabric.now()
            cuda.copy(source[:nbytes], window.local[nbytes:])
            seconds.append(fabric.now() - started)
        return 8 * nbytes / min(seconds)

    peer_rates = []
    for hop in range(1, fabric.size):
        peer_rates.append(
            measure(window.within_reach((fabric.rank + hop) % fabric.size))
        )
    bus_rate = measure(memory.empty_pinned_like(window.local[nbytes:]))
    window.free()
    return {"peer_rate": min(peer_rates), "bus_rate": bus_rate}

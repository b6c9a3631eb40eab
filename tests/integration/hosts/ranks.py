"""Rank programs of these tests: ``python -m mpi4py ranks.py ANSWER NAME [WORDS]``.

Every function receives the fabric and its command-line arguments. Rank 0 writes the
results of all ranks, in rank order.
"""

import json
import socket
import sys
import time
from pathlib import Path
from typing import Any

import msgspec
import numpy as np

from dsgd_bench.fabric import preflight
from dsgd_bench.fabric.mpi.fabric import create_world_fabric
from dsgd_bench.fabric.mpi.raw_traffic import RawTraffic
from dsgd_bench.fabric.traffic_patterns import TRAFFIC_PATTERNS
from dsgd_bench.host import network_counters

DRAIN_SECONDS = 0.2
"""Seconds to wait until the last acknowledgments have been sent."""


def meet(fabric: Any, nbytes: str) -> dict[str, Any]:
    """Average a vector; return this rank's identity and its host's NIC traffic."""
    x = np.full(int(nbytes) // 8, float(fabric.rank))
    fabric.average(x.copy())  # establishes the connections
    fabric.barrier()
    time.sleep(DRAIN_SECONDS)
    before = network_counters.read()
    fabric.barrier()
    fabric.average(x)
    time.sleep(DRAIN_SECONDS)
    after = network_counters.read()
    return {
        "host": socket.gethostname(),
        "nodes": fabric.nodes(),
        "crowded": fabric.oversubscribed,
        "mean": [float(x.min()), float(x.max())],
        "sent": after[0] - before[0],
        "received": after[1] - before[1],
        "offset": fabric.clock_offset(),
    }


def bare(fabric: Any, nbytes: str) -> dict[str, list[float]]:
    """Run each raw-MPI traffic pattern once; return this host's NIC traffic."""
    traffic = RawTraffic(fabric.comm, int(nbytes))
    counted = {}
    for form in TRAFFIC_PATTERNS:
        traffic.function_for(form)()  # establishes the connections
        fabric.barrier()
        time.sleep(DRAIN_SECONDS)
        before = network_counters.read()
        fabric.barrier()
        traffic.function_for(form)()
        fabric.barrier()
        time.sleep(DRAIN_SECONDS)
        after = network_counters.read()
        counted[form] = [after[0] - before[0], after[1] - before[1]]
    traffic.close()
    return counted


def put_around(fabric: Any, length: str) -> list[int]:
    """Put a long vector into the next rank's window; report any mismatches there."""
    size, after = int(length), (fabric.rank + 1) % fabric.size
    window = fabric.vectors(size + 2, np.zeros(1))
    values = np.arange(float(size)) + fabric.rank
    window.put(values, after, slice(1, size + 1))
    window.flush(after)
    fabric.barrier()
    window.sync()
    before = (fabric.rank - 1) % fabric.size
    expected = np.concatenate([[0.0], np.arange(size) + before, [0.0]])
    wrong = np.flatnonzero(window.memory != expected).tolist()
    fabric.barrier()
    window.free()
    return wrong


def there_and_back(fabric: Any, nbytes: str, times: str) -> list[float]:
    """Time round trips of vectors between ranks 0 and 1, and between ranks 2 and 3."""
    partner = fabric.rank ^ 1
    vector, messages, seconds = np.ones(int(nbytes) // 8), fabric.messages(), []
    for _ in range(int(times) + 1):
        fabric.barrier()
        started = fabric.now()
        for sender in (0, 1):
            if fabric.rank % 2 == sender:
                messages.send(vector, partner)
            else:
                messages.receive(vector, partner)
            messages.wait()
        seconds.append(fabric.now() - started)
    messages.close()
    return seconds[1:]  # the first includes connection setup


def answering(fabric: Any, mode: str, busy: str) -> dict[str, Any]:
    """Measure passive-target RMA progress with busy phases of `busy` seconds."""
    preflight.BUSY_SECONDS = float(busy)
    # a target that leaves the barrier later than this makes progress inside it
    preflight.HEAD_START_SECONDS = float(busy) / 10
    return msgspec.to_builtins(preflight.preflight(fabric, mode))


def fail(fabric: Any) -> None:
    """Raise on one rank while the others wait for it."""
    if fabric.rank == fabric.size - 1:
        raise RuntimeError("this rank was told to fail")
    fabric.barrier()


def main(answer: str, name: str, *arguments: str) -> None:
    fabric = create_world_fabric()
    results = fabric.gather(globals()[name](fabric, *arguments))
    if fabric.rank == 0:
        Path(answer).write_text(json.dumps(results))
    fabric.close()


if __name__ == "__main__":
    main(*sys.argv[1:])

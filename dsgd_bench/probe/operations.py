"""Timing loops for the fabric operations, which mirror how algorithms use them.

Point-to-point messages are timed as half of a ping-pong round trip. RMA operations are
issued by rank 0 and completed one at a time, while rank 1 waits inside MPI. Collective
operations run back to back without a pause, and their times are averaged over ranks.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, TypeAlias

import numpy as np
from numpy.typing import NDArray

from dsgd_bench import graphs
from dsgd_bench.arrays import Scratch, axpy
from dsgd_bench.exchanges.neighbor_exchange import NeighborExchange
from dsgd_bench.fabric.base import VectorWindow, WordWindow
from dsgd_bench.probe.samples import (
    ITEM,
    ProbeOptions,
    Sample,
    Series,
    by_length,
    sampled,
)

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

Vector: TypeAlias = NDArray[np.float32]

VECTORS: dict[str, Callable[[VectorWindow, Vector, int], None]] = {
    "put": lambda window, x, rank: window.put(x, rank, slice(0, x.size)),
    "get": lambda window, x, rank: window.get(rank, slice(0, x.size), x),
    "accumulate": lambda window, x, rank: window.accumulate(x, rank, slice(0, x.size)),
    "get_accumulate": lambda window, x, rank: window.fetch(rank, slice(0, x.size), x),
}
"""Nonblocking RMA operations on vectors, by their MPI names."""

WORDS: dict[str, Callable[[WordWindow, int], object]] = {
    "fetch_and_op": lambda window, rank: window.add(1, rank, 0),
    "compare_and_swap": lambda window, rank: window.compare_and_swap(0, 0, rank, 1),
}
"""Blocking atomic operations on one word; each uses a separate word."""

WORD = 8
LR = 1e-3
FEW = 10
"""Maximum sample count for updates, because the concurrent transfer can be slow."""


def send_receive(pair: "MpiFabric", options: ProbeOptions) -> Series:
    """Time one-way messages by ping-pong; both ranks return their measurements."""
    longest = max(options.lengths)
    out, into = np.ones(longest, np.float32), np.empty(longest, np.float32)
    messages = pair.messages()

    def ping(length: int) -> Sample:
        messages.receive(into[:length], 1)
        begun = pair.now()
        messages.send(out[:length], 1)
        started = pair.now()
        messages.wait()
        return started - begun, (pair.now() - begun) / 2

    def pong(length: int) -> Sample:
        begun = pair.now()
        messages.receive(into[:length], 0)
        messages.wait()
        messages.send(out[:length], 0)
        messages.wait()
        return 0.0, (pair.now() - begun) / 2

    once = pong if pair.rank else ping
    found = by_length(
        options.lengths,
        lambda length: sampled(partial(once, length), options, _fewest(pair)),
    )
    messages.close()
    return found


def on_vectors(name: str, pair: "MpiFabric", options: ProbeOptions) -> Series:
    """Time one of `VECTORS` including its flush; only rank 0 has the result."""
    operation, longest = VECTORS[name], max(options.lengths)
    window = pair.vectors(longest, np.empty(0, np.float32))
    found = Series((), [])

    def once(part: Vector) -> Sample:
        begun = pair.now()
        operation(window, part, 1)
        started = pair.now()
        window.flush(1)
        return started - begun, pair.now() - begun

    if pair.rank == 0:
        x = np.ones(longest, np.float32)
        found = by_length(
            options.lengths, lambda n: sampled(partial(once, x[:n]), options)
        )
    pair.barrier()
    window.free()
    return found


def on_words(name: str, pair: "MpiFabric", options: ProbeOptions) -> Series:
    """Time one of `WORDS`; only rank 0 has the result."""
    operation = WORDS[name]
    window = pair.words(2)
    found = Series((), [])

    def once() -> Sample:
        begun = pair.now()
        operation(window, 1)
        whole = pair.now() - begun
        return whole, whole

    if pair.rank == 0:
        found = Series((WORD,), [sampled(once, options)])
    pair.barrier()
    window.free()
    return found


def allreduce(group: "MpiFabric", options: ProbeOptions) -> Series:
    """Time an averaging all-reduce; all ranks return the same result."""
    x = np.ones(max(options.lengths), np.float32)
    return _together(group, options, lambda n: group.average(x[:n]))


def neighborhood(group: "MpiFabric", options: ProbeOptions) -> Series:
    """Time an exchange with both ring neighbors; all ranks return the same result."""
    longest = max(options.lengths)
    neighbors = graphs.make("ring", group.size).neighbors[group.rank]
    out = np.ones(longest, np.float32)
    into = {rank: np.empty(longest, np.float32) for rank in neighbors}
    with NeighborExchange(group) as exchange:

        def run(n: int) -> None:
            sends = [(out[:n], rank) for rank in neighbors]
            exchange.run(sends, [(into[rank][:n], rank) for rank in neighbors])

        return _together(group, options, run)


def update(group: "MpiFabric", options: ProbeOptions) -> Series:
    """Time x <- x - lr g on vectors of the largest size, all ranks at once."""
    return _by_all(group, options, _descending(group, options))


def busy_update(group: "MpiFabric", options: ProbeOptions) -> Series:
    """Time the update of `update` while every rank sends a vector to the next rank.

    The updates are staggered over the first half of the transfer. If all began at its
    start, they would compete with each other and with the filling of empty socket
    buffers, which is rare in a real run.
    """
    descend = _descending(group, options)
    out, into = np.ones((2, max(options.lengths)), np.float32)
    after, before = (group.rank + 1) % group.size, (group.rank - 1) % group.size
    with NeighborExchange(group) as exchange:
        transfer = partial(exchange.overlapped, [(out, after)], [(into, before)])
        for _ in range(2):  # the first round establishes the connections
            group.barrier()
            begun = group.now()
            with transfer():
                pass
            seconds = group.now() - begun
        turn = seconds / 2 * (group.rank + 0.5) / group.size

        def once() -> Sample:
            with transfer():
                group.pause(turn)
                return descend()

        return _by_all(group, options, once)


def _descending(group: "MpiFabric", options: ProbeOptions) -> Callable[[], Sample]:
    """Return a function that times one update, done blockwise as in the optimizers."""
    x, g = np.ones((2, max(options.lengths)), np.float32)
    scratch = Scratch(x)

    def once() -> Sample:
        begun = group.now()
        axpy(-LR, g, x, scratch)
        whole = group.now() - begun
        return whole, whole

    return once


def _together(
    group: "MpiFabric", options: ProbeOptions, run: Callable[[int], None]
) -> Series:
    """Time a blocking operation that all ranks execute together, at every size."""

    def once(length: int) -> Sample:
        begun = group.now()
        run(length)
        whole = group.now() - begun
        return whole, whole

    def time(length: int) -> NDArray[np.float64]:
        group.barrier()
        own = sampled(partial(once, length), options, _fewest(group))
        mean: NDArray[np.float64] = np.mean(group.gather(own), axis=0)
        return mean

    return by_length(options.lengths, time)


def _by_all(
    group: "MpiFabric", options: ProbeOptions, once: Callable[[], Sample]
) -> Series:
    """Sample `once` on all ranks simultaneously, at the largest vector size only."""
    group.barrier()
    own = sampled(once, options, lambda _: min(FEW, options.iterations))
    mean = np.mean(group.gather(own), axis=0)
    return Series((max(options.lengths) * ITEM,), [mean])


def _fewest(group: "MpiFabric") -> Callable[[int], int]:
    """Return a function that reduces the ranks' sample counts to their minimum."""
    return lambda count: min(group.gather(count))


BETWEEN_TWO: dict[str, Callable[["MpiFabric", ProbeOptions], Series]] = {
    "send_receive": send_receive,
    **{name: partial(on_vectors, name) for name in VECTORS},
    **{name: partial(on_words, name) for name in WORDS},
    "allreduce": allreduce,
    "neighborhood": neighborhood,
}
"""Operations timed on the intra-node and the inter-node pair."""

AMONG_MANY = {"allreduce": allreduce, "neighborhood": neighborhood}
"""Operations timed at several group sizes."""

BY_ALL = {"update": update, "busy_update": busy_update}
"""Vector updates timed on all ranks, without and with a concurrent transfer."""

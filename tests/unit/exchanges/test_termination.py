"""Shared counters that end a run without a collective operation."""

from dsgd_bench.exchanges.termination import NEVER, TerminationCounters
from dsgd_bench.fabric.base import Fabric
from tests.support.worlds import Ranks


def test_counts_and_announcements_reach_all_ranks(world: Ranks, size: int) -> None:
    def work(fabric: Fabric) -> tuple[list[int], bool, int]:
        with TerminationCounters(fabric) as counters:
            counts = [counters.count(2) for _ in range(5)]
            while counts[-1] < 10 * size:  # ends only if no gradient is lost
                fabric.pause(1e-3)
                counts.append(counters.count(0))
            silent = counters.last_step() == NEVER
            fabric.barrier()
            if fabric.rank == size - 1:
                counters.announce(12)
            fabric.barrier()
            return counts, silent, counters.last_step()

    results = world.together(size, work)
    for counts, _, _ in results:
        assert counts == sorted(counts)
        assert counts[-1] == 10 * size  # no gradient is counted twice
    assert all(silent for _, silent, _ in results)
    assert [last for _, _, last in results] == [12] * size


def test_nonblocking_add_returns_sum_later(world: Ranks, size: int) -> None:
    def work(fabric: Fabric) -> tuple[bool, int, int]:
        words = fabric.words(2)
        known = words.adding(fabric.rank + 1, size - 1, 1)
        at_once = known()
        while (result := at_once or known()) is None:
            fabric.pause(1e-4)
        fabric.barrier()
        total = words.read(size - 1, 1)
        words.free()
        return at_once is None, result, total

    results = world.together(size, work)
    total = size * (size + 1) // 2
    assert [result for *_, result in results] == [total] * size
    assert max(result for _, result, _ in results) == total
    if world.kind == "virtual":  # simulated ranks always have a network between them
        assert all(late for late, *_ in results[:-1])

"""Time attribution: every algorithm records its arithmetic under `update`."""

from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.facts import evaluate_amount
from dsgd_bench.exchanges import fused_update
from dsgd_bench.exchanges.fused_update import FusedUpdate
from dsgd_bench.exchanges.sums import running_sums
from dsgd_bench.exchanges.sums.running_sums import RunningSums
from dsgd_bench.exchanges.sums.sum_replicas import SumReplicas
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.columns import TIME_CATEGORIES
from dsgd_bench.fabric.virtual.fabric import World, _VirtualAllReduce
from dsgd_bench.testing import harness
from dsgd_bench.testing.harness import run_rank
from dsgd_bench.trial.worker import TrialWorker
from tests.support.worlds import Ranks

ARITHMETIC = 1e-3
"""Seconds per update in these tests; updates normally take no virtual time."""

STEPS = 24
"""A multiple of all communication periods that the algorithms are checked with."""

for_each_algorithm = pytest.mark.parametrize("kind", ALGORITHMS)


def with_delay(
    arithmetic: Callable[..., None], fabric: Fabric, calls: Counter[int]
) -> Any:
    """Wrap arithmetic so that it takes `ARITHMETIC` seconds; count calls per rank."""

    def slow(*arguments: Any) -> None:
        arithmetic(*arguments)
        calls[fabric.rank] += 1
        fabric.pause(ARITHMETIC)

    return slow


def slow_workers(calls: Counter[int]) -> type[TrialWorker]:
    """Return a worker factory whose optimizers are slowed down.

    Install it before any rank runs: simulated ranks share a process and would undo each
    other's patches in the wrong order.
    """

    class SlowWorker(TrialWorker):
        def __init__(self, *arguments: Any) -> None:
            super().__init__(*arguments)
            for name in ("update", "descend"):
                quick = getattr(self.optimizer, name)
                setattr(self.optimizer, name, with_delay(quick, self.fabric, calls))

    return SlowWorker


def slow_fused_updates(monkeypatch: pytest.MonkeyPatch, calls: Counter[int]) -> None:
    """Slow down the fused updates, which bypass the optimizer's methods."""
    take_arrivals, create = SumReplicas._take_arrivals, FusedUpdate.__init__
    open_sums, fabrics = RunningSums.__init__, {}

    def take_slowly(replicas: SumReplicas, **options: int) -> Any:
        with_delay(lambda: None, replicas._fabric, calls)()
        return take_arrivals(replicas, **options)

    def create_and_register(update: FusedUpdate, fabric: Fabric, *others: Any) -> None:
        create(update, fabric, *others)
        fabrics[id(update._scratch)] = fabric

    def open_and_register(sums: RunningSums, fabric: Fabric, *others: Any) -> None:
        open_sums(sums, fabric, *others)
        fabrics[id(sums._scratch)] = fabric

    def slow_down(module: Any, name: str) -> None:
        kernel = getattr(module, name)

        def run_slowly(*arguments: Any) -> None:
            with_delay(kernel, fabrics[id(arguments[-1])], calls)(*arguments)

        monkeypatch.setattr(module, name, run_slowly)

    monkeypatch.setattr(SumReplicas, "_take_arrivals", take_slowly)
    monkeypatch.setattr(FusedUpdate, "__init__", create_and_register)
    monkeypatch.setattr(RunningSums, "__init__", open_and_register)
    slow_down(fused_update, "gossip_step")
    slow_down(running_sums, "summed_update")


def run_and_attribute(
    fabric: Fabric, kind: str, calls: Counter[int]
) -> tuple[int, float, float, float]:
    """Run one rank; return its update count, its update time and two residuals.

    The residuals are the largest time over-attributed in a step and the largest time
    left in `other`, in seconds.
    """
    settings = {"warmup": 2} if kind == "odsgd" else ALGORITHMS[kind].checked_with
    record = run_rank(fabric, kind, steps=6, settings=settings)
    ledger = fabric.ledger
    spent = sum(record.column(name) for name in TIME_CATEGORIES)
    other = record.column("duration") - spent
    seconds = ledger.training.update + ledger.overlapped.update
    return calls[fabric.rank], seconds, -other.min(), other.max()


@for_each_algorithm
@pytest.mark.slow
def test_update_time_is_attributed_once(
    world: Ranks, size: int, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = Counter[int]()
    monkeypatch.setattr(harness, "TrialWorker", slow_workers(calls))
    slow_fused_updates(monkeypatch, calls)
    result = world.together(size, lambda fabric: run_and_attribute(fabric, kind, calls))
    assert any(count for count, *_ in result)
    for count, seconds, overcounted, other in result:
        assert seconds >= count * ARITHMETIC * (1 - 1e-9)
        assert overcounted <= 1e-9
        if world.kind == "virtual":  # nothing else takes virtual time
            assert other < ARITHMETIC / 2, "an update is left in the rest of a step"


@for_each_algorithm
@pytest.mark.slow
def test_all_reduced_fraction_matches_declaration(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Links carry 2(n - 1)/n of those bytes, which the report's byte check uses."""
    summed = Counter[int]()
    leave = _VirtualAllReduce.__exit__

    def counted(self: Any, *exception: Any) -> None:
        summed[self._fabric.rank] += self._x.nbytes
        leave(self, *exception)

    def sent(fabric: Fabric) -> float:
        run_rank(fabric, kind, steps=STEPS, settings=settings)
        return float(fabric.ledger.traffic.bytes_out)

    monkeypatch.setattr(_VirtualAllReduce, "__exit__", counted)
    entry, settings = ALGORITHMS[kind], ALGORITHMS[kind].checked_with
    sent_by = World(4).run(sent)
    share = evaluate_amount(entry.all_reduced, entry.setup(settings, 4))
    assert sum(summed.values()) == pytest.approx(share * sum(sent_by))

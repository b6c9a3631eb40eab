"""The timing of a gradient whose parts are emulated, or reported ahead of the GPU."""

from types import SimpleNamespace

import pytest

from dsgd_bench.fabric.columns import CategoryTimers
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.problems.base import extras_of
from dsgd_bench.problems.message import MessageProblem
from dsgd_bench.spec.trial import ComputeSpec
from dsgd_bench.trial.worker import ReadyNotifier, TrialWorker
from tests.support.studies.trials import quadratic_trial


def run_gradient(ready, clock, timers, *, deferred):
    """The host queues two parts within 0.2 s, and then waits 0.8 s for the GPU."""
    ledger = SimpleNamespace(training=timers)
    fabric = SimpleNamespace(now=lambda: sum(clock), pause=clock.append, ledger=ledger)
    notifier = ReadyNotifier(
        fabric, ready, deferred=deferred, fused=False, is_ahead=True
    )
    with notifier:
        for part in slice(1, 2), slice(0, 1):
            clock.append(0.1)
            notifier.ready(part)
        clock.append(0.8)
    return notifier


def test_a_slowed_gradient_has_its_last_part_at_its_end():
    clock, times = [], []
    notifier = run_gradient(
        lambda _: times.append(sum(clock)), clock, CategoryTimers(), deferred=True
    )
    notifier.notify_queued(0.0, 3.0)
    assert times == pytest.approx([1.5, 3.0])


def test_a_callbacks_wait_for_the_gpu_is_compute_time():
    clock, timers = [], CategoryTimers(transfer=5.0)

    def wait_and_copy(_):
        clock.extend([0.25, 0.01])
        timers.transfer += 0.01

    notifier = run_gradient(wait_and_copy, clock, timers, deferred=False)
    assert notifier.spent == pytest.approx(0.02)


@pytest.mark.parametrize("accumulation", [1, 3])
def test_staggering_delays_no_part_on_any_rank(accumulation):
    compute = ComputeSpec("emulated", 0.6, update="added", accumulation=accumulation)
    trial = quadratic_trial(ranks=5, compute=compute)
    problem = MessageProblem(dimension=8, layers=4)
    assert extras_of(problem).fused, "real microseconds would time its parts"

    def work(fabric):
        fabric.kind = "mpi"  # only these ranks are staggered
        worker, times = TrialWorker(trial, problem, fabric), []
        x, g = problem.initial(), problem.initial()
        worker.gradient(x, g, lambda _: times.append(fabric.now()))
        return times

    expected = [0.6 * (accumulation - 1) + end for end in (0.3, 0.4, 0.5, 0.6)]
    for times in World(trial.ranks).run(work):
        assert times == pytest.approx(expected)

"""Every thread is connected to the windows that it uses, before its first step."""

import threading

import pytest
from mpi4py import MPI

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.fabric.mpi import allocation
from dsgd_bench.fabric.mpi.communicator import Communicator
from dsgd_bench.fabric.step_timers import StepTimers
from tests.integration.mpi.test_threads import placed, train

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.timeout(180)]

BFLOAT16 = {"communication_dtype": "bfloat16"}
FORMS = [
    *((kind, {}) for kind in ALGORITHMS if kind.startswith("adpsgd")),
    *((kind, {}) for kind in ("acid", "dasgd", "osgp", "swift")),
    *((kind, BFLOAT16) for kind in ("adpsgd-shared", "dasgd", "osgp")),
    ("adpsgd-shared", {"partner": "matching"}),
    ("osgp", {"split_first": True}),
]


@pytest.mark.parametrize(("kind", "settings"), FORMS, ids=str)
def test_steps_use_no_new_connection(kind, settings, monkeypatch):
    flushed, snapshots = set(), []
    allocate = allocation.allocate

    class RecordingWin(MPI.Win):
        def Flush(self, rank):  # noqa: N802
            flushed.add((threading.current_thread().name, id(self), rank))
            super().Flush(rank)

    def call_after(owner, name, action):
        original = getattr(owner, name)

        def method(self, *arguments, **options):
            result = original(self, *arguments, **options)
            action(self)
            return result

        monkeypatch.setattr(owner, name, method)

    monkeypatch.setattr(allocation, "allocate", lambda *x: RecordingWin(allocate(*x)))
    call_after(Communicator, "__init__", lambda self: setattr(self, "node_ranks", 1))
    for name in ("open", "close_step"):
        call_after(StepTimers, name, lambda _: snapshots.append(flushed.copy()))
    with placed("several nodes"):
        train(kind, settings)
    assert snapshots[0]
    assert not any(MPI.COMM_WORLD.allgather(snapshots[-1] - snapshots[0]))

"""The timed steps of a trial touch no new memory of the model's size."""

import mmap
from pathlib import Path

import pytest

from dsgd_bench import read_study
from dsgd_bench.fabric.mpi.fabric import create_world_fabric
from dsgd_bench.fabric.preflight import PreflightResult
from dsgd_bench.fabric.step_timers import StepTimers
from dsgd_bench.trial import run

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.slow, pytest.mark.timeout(180)]

MODEL_BYTES = 33 * 2**20
"""Above 32 MiB, glibc returns every freed vector, so that a new one is untouched."""


def read_resident_bytes():
    return int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE


@pytest.mark.parametrize("kind", ["adpsgd", "dasgd", "osgp", "ssgd", "swift"])
def test_resident_memory_does_not_grow_in_steps(kind, monkeypatch, tmp_path):
    sizes, close_step = [], StepTimers.close_step
    open_clock = StepTimers.open

    def record_open(*arguments):
        sizes[:] = [read_resident_bytes()]  # the warm-up has opened the clock too
        return open_clock(*arguments)

    def record_step(*arguments, **options):
        sizes.append(read_resident_bytes())
        return close_step(*arguments, **options)

    passive = PreflightResult(thread=False, pairs={})
    monkeypatch.setattr(run, "preflight", lambda *_: passive)
    monkeypatch.setattr(StepTimers, "open", record_open)
    monkeypatch.setattr(StepTimers, "close_step", record_step)
    fabric = create_world_fabric()
    study = {
        "problem": {"kind": "message", "dimension": MODEL_BYTES // 4},
        "study": {"ranks": fabric.size, "budget": {"steps": 3}},
        "optimizer": {"lr": 2**-7},
        "measure": {"snapshots": 3},
        "algorithm": [{"kind": kind}],
    }
    trial, folder = read_study(study).trials[0], Path(fabric.gather(tmp_path)[0])
    run.TrialRun(trial, folder, "touch", "none", {})(fabric)
    growth = max(fabric.gather(max(sizes) - sizes[0]))
    fabric.close()
    assert growth < MODEL_BYTES / 2

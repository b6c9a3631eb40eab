"""A preflight result is reused if nothing that it depends on has changed."""

from types import SimpleNamespace
from typing import Any

import pytest

from dsgd_bench.trial.preflight_reuse import MATCHING_KEYS, reuse_preflight
from tests.support.synthetic import run, save, trial

PLACES = {"mpi_library": "MPICH 5", "transport": "shared", "placement": [{"cpus": "0"}]}


@pytest.fixture
def earlier(tmp_path):
    """Return the trace of a trial whose progress thread ran."""
    toy = run(trial())
    toy.provenance |= PLACES
    toy.progress = {"thread": True, "busy_s": 0.06, "pairs": {}}
    return save(toy, tmp_path) / "trace.h5"


def alone() -> Any:
    """Return a single-rank fabric that records whether its progress thread runs."""
    fabric = SimpleNamespace(kind="mpi", rank=0, running=False)
    fabric.gather = lambda value: [value]
    fabric.start_progress = lambda: setattr(fabric, "running", True)
    return fabric


def test_the_same_places_take_over_verdict_and_thread(earlier):
    fabric, here = alone(), {"placement": ({"cpus": "0"},), "time_utc": "later"}
    found = reuse_preflight(fabric, earlier, run(trial()).provenance | PLACES | here)
    assert found is not None
    assert (found.thread, found.trial) == (True, earlier.parent.name)
    assert fabric.running


@pytest.mark.parametrize("name", MATCHING_KEYS)
def test_another_library_core_or_transport_is_measured_again(earlier, name):
    here = run(trial()).provenance | PLACES | {name: "another"}
    assert reuse_preflight(alone(), earlier, here) is None


def test_without_a_trace_that_can_be_read_it_is_measured_again(earlier):
    here = run(trial()).provenance | PLACES
    assert reuse_preflight(alone(), None, here) is None
    earlier.write_bytes(b"")
    assert reuse_preflight(alone(), earlier, here) is None

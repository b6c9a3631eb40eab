"""The places of markers in vectors of the benchmark's sizes."""

import numpy as np
import pytest

from dsgd_bench.trial.standard.markers import layout as layouts

CASES = [(1024, 1, 5), (4096, 1024, 75), (272_474, 7, 2048), (25_557_032, 512, 75)]


@pytest.mark.parametrize(("dimension", "workers", "steps"), CASES)
def test_every_block_has_a_check_element(dimension, workers, steps):
    layout = layouts.create_layout(dimension, workers, steps)
    assert (np.diff(layout.positions) > 0).all()
    checks = [-1, *layout.positions[:: layout.width], dimension]
    assert 0 < min(np.diff(checks)) <= max(np.diff(checks)) <= 4096
    assert layout.positions.size <= dimension // 2


@pytest.mark.parametrize(("dimension", "workers", "steps"), CASES)
def test_no_two_purposes_share_an_element(dimension, workers, steps):
    layout = layouts.create_layout(dimension, workers, steps)
    slots = [layout.slot(rank, k) for rank in range(workers) for k in range(steps)]
    used = [layout.counter, *(slot for slot in slots if slot is not None)]
    assert len(set(used)) == len(used)
    assert all(slot % layout.width for slot in used)
    assert len(used) - 1 == pytest.approx(workers * steps / layout.stride, rel=0.01)


def test_each_gradient_of_a_large_job_has_its_own_marker():
    assert layouts.create_layout(25_557_032, 512, 75).stride == 1


@pytest.mark.parametrize("gradients", [0, 1, 40, 60])
def test_all_slots_of_a_worker_are_its_single_slots(gradients):
    layout = layouts.create_layout(1024, 13, 50)
    assert layout.stride > 1
    for worker in range(13):
        slots = (layout.slot(worker, step) for step in range(gradients))
        expected = [slot for slot in slots if slot is not None]
        assert layout.slots_of(worker, gradients).tolist() == expected

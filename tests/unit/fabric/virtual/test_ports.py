"""Queueing of messages at simulated NIC ports."""

from functools import partial
from itertools import pairwise

import numpy as np
import pytest

from dsgd_bench.fabric.virtual.ports import Port
from dsgd_bench.fabric.virtual.varying_bandwidth import BackgroundTraffic
from dsgd_bench.spec.network import BackgroundSpec


def test_port_serializes_messages() -> None:
    port = Port(1e-6)
    assert port.reserve(0.0, 0.0, 1000) == (0.0, pytest.approx(1e-3))
    assert port.reserve(0.0, 0.0, 1000) == pytest.approx((1e-3, 2e-3))
    assert port.reserve(0.0, 5e-3, 1000) == pytest.approx((5e-3, 6e-3))


def test_message_takes_first_sufficient_gap() -> None:
    port = Port(1e-6)
    port.reserve(0.0, 5e-3, 1000)
    assert port.reserve(0.0, 4.5e-3, 1000) == pytest.approx((6e-3, 7e-3))
    assert port.reserve(0.0, 0.0, 5000) == pytest.approx((0.0, 5e-3))
    assert port.reserve(0.0, 0.0, 1) == pytest.approx((7e-3, 7.001e-3))


def test_reservations_never_overlap() -> None:
    random = np.random.default_rng(0)
    port, intervals, now = Port(1e-6), [], 0.0
    for _ in range(500):
        now += random.exponential(1e-3)
        ready, size = now + random.exponential(5e-3), int(random.integers(1, 3000))
        start, end = port.reserve(now, ready, size)
        assert start >= ready
        assert end - start == pytest.approx(size * 1e-6)
        intervals.append((start, end))
    intervals.sort()
    for (_, end), (start, _) in pairwise(intervals):
        assert start >= end - 1e-12


def test_reservations_never_overlap_with_background_traffic() -> None:
    half = BackgroundSpec(share=0.5, probability=0.5, period=0.01)
    random = np.random.default_rng(0)
    port, intervals = (
        Port(1e-6, partial(BackgroundTraffic(half, 0).available_fraction, 0)),
        [],
    )
    for _ in range(200):
        start, end = port.reserve(0.0, random.uniform(0, 0.5), 1000)
        assert 0.999e-3 <= end - start <= 2.001e-3
        intervals.append((start, end))
    intervals.sort()
    for (_, end), (start, _) in pairwise(intervals):
        assert start >= end - 1e-12
    # a message that is ready now does not queue behind later ones
    assert port.reserve(0.0, 0.0, 1)[0] < intervals[-1][0]

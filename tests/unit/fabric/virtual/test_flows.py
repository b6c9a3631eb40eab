"""Max-min fair bandwidth allocation."""

from math import inf

import pytest

from dsgd_bench.fabric.virtual.flows import FlowAllocator, Link


def end_times(*transfers):
    """Return the end times of flows given as (links, bytes, start time)."""
    allocator = FlowAllocator()
    flows = [allocator.start(*transfer) for transfer in transfers]
    while allocator.next < inf:
        allocator.advance(allocator.next)
    return [flow.ended for flow in flows]


def test_flow_speeds_up_when_its_competitor_ends():
    link = Link(10.0)
    assert end_times(([link], 10, 0), ([link], 30, 0)) == pytest.approx([2, 4])


def test_bandwidth_unused_by_a_bottlenecked_flow_goes_to_the_others():
    shared, narrow = Link(10.0), Link(2.0)
    times = end_times(([shared, narrow], 20, 0), ([shared], 16, 0))
    assert times == pytest.approx([10, 2])


def test_flow_without_links_ends_when_it_starts():
    assert end_times(([], 100, 3.0)) == [3.0]

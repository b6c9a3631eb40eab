"""The health line of the standard benchmark."""

from dataclasses import replace

import pytest

from dsgd_bench.analysis.metrics.disturbance import Disturbance
from dsgd_bench.spec.benchmark import ALL_REDUCE_KEY, RATES_KEY
from tests.support.runs.marked_runs import MODEL_BYTES, marked_runs, report_of


def ring_runs(gigabits, repeats=3, per_node=1, **provenance):
    """Return runs in which each rank received at the given rate from the one before."""
    nodes = len(gigabits) // per_node
    provenance["hosts"] = list("abcd"[:nodes]) * per_node
    provenance[RATES_KEY] = [
        [(rank - 1) % len(gigabits), 1e9 * rate] for rank, rate in enumerate(gigabits)
    ]
    options = {"nodes": nodes, "per_node": per_node, "provenance": provenance}
    return marked_runs("allreduce", [1000] * repeats, **options)


@pytest.mark.parametrize(
    ("per_node", "fraction", "expected"),
    [
        (1, 0.9, "good; all-reduce reaches 9 Gbit/s (90 % of the link rate). No check"),
        (2, 0.9, "good; all-reduce reaches 9 Gbit/s (90 % of the link rate)"),
        (1, 0.2, "poor; all-reduce reaches 2 Gbit/s (20 % of the link rate), so check"),
    ],
)
def test_the_bus_bandwidth_is_that_of_a_ring_of_the_nodes(per_node, fraction, expected):
    seconds = 2 * (3 / 4) * 8 * MODEL_BYTES / (fraction * 10e9)
    rates = [10 / per_node] * 4 * per_node
    runs = ring_runs(rates, per_node=per_node, **{ALL_REDUCE_KEY: seconds})
    assert report_of(runs).studies[0].findings[0].startswith(f"Health: {expected}")


def test_a_disturbed_machine_is_not_blamed_on_its_links():
    lost = Disturbance(0.5, 0.5, "other processes")
    runs = [
        replace(run, times=replace(run.times, disturbance=lost))
        for run in ring_runs([10] * 4, **{ALL_REDUCE_KEY: 10.0})
    ]
    assert report_of(runs).studies[0].findings[0].startswith("Health: unknown, because")


@pytest.mark.parametrize(
    "rates", [[9, 10, 10, 11], [10, 1], [10, 1, 1], [10, 10, 1, 1]]
)
def test_the_heading_has_the_rate_of_a_healthy_link(rates):
    assert (
        "measured 10 Gbit/s per rank" in report_of(ring_runs(rates)).studies[0].heading
    )

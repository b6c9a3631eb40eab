"""The health line of the standard benchmark, and the slow links that it names."""

from dataclasses import replace

import pytest

from dsgd_bench.analysis.metrics.disturbance import Disturbance
from dsgd_bench.report.standard import outliers
from dsgd_bench.spec.benchmark import ALL_REDUCE_KEY, RATES_KEY
from tests.support.marked_runs import MODEL_BYTES, marked_runs, report_of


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
        (1, 0.9, "good; all-reduce 9 Gbit/s (90 % of link); sampled data intact."),
        (2, 0.9, "good; all-reduce 9 Gbit/s (90 % of link)"),
        (1, 0.2, "poor; all-reduce 2 Gbit/s (20 % of link), so check"),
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
    ("rates", "named"),
    [
        ([9, 10, 10, 11], ""),
        ([10, 1], ""),
        ([10, 10, 1, 1], "the link of c carries 1 Gbit/s per rank, against 10 Gbit/s"),
        ([10, 1, 1], "the link of b carries 1 Gbit/s per rank, against 10 Gbit/s"),
        ([10, 1, 10, 10], "a to b carries 1 Gbit/s"),
    ],
)
def test_a_slow_link_is_named(rates, named):
    runs = ring_runs(rates)
    sentence = outliers.describe_slow_links(runs)
    assert sentence.startswith(f"Slow link: {named}") if named else not sentence
    assert "measured 10 Gbit/s per rank" in report_of(runs).studies[0].heading


def test_a_link_that_was_once_fast_is_not_named():
    runs = ring_runs([10, 1, 1])
    runs[0] = replace(runs[0], provenance=ring_runs([10, 10, 10])[0].provenance)
    assert not outliers.describe_slow_links(runs)


def test_a_slow_link_of_one_trial_is_not_stated_as_a_fact():
    sentence = outliers.describe_slow_links(ring_runs([10, 1, 1], repeats=1))
    assert sentence.startswith("Possibly a slow link")

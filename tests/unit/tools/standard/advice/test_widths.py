"""The message width of each row, against closed forms."""

import re

import pytest

from dsgd_bench.analysis.diagnosis.findings import Diagnosis
from tests.support.runs.marked_runs import (
    GRADIENT_SECONDS,
    MODEL_BYTES,
    RANK_RATE,
    marked_runs,
    read_notes,
    report_with,
)


def runs(kind, step, *, bits=32, **options):
    """Return runs on two nodes whose step lasts `step` gradient times."""
    table, repeats = f'{{kind="{kind}"}}', 3
    if bits == 16:
        table, repeats = f'{{kind="{kind}", communication_dtype="bfloat16"}}', 1
        options["statuses"] = ["uncovered"]
    rates = [2 * RANK_RATE / step] * repeats
    return marked_runs(table, rates, nodes=2, sent=MODEL_BYTES, **options)


def report_on_links(on_links, *configs):
    """Return the report for links on which a model takes `on_links` gradient times."""
    rate = 8 * MODEL_BYTES / (on_links * GRADIENT_SECONDS)
    return report_with(Diagnosis(("a", "b"), healthy_rate=rate), *configs)


def describe_best(report):
    best = report.studies[0].verdicts[0].record()["ranking"][0]
    step = round(2 * RANK_RATE / best["samples_per_second"], 3)
    return best["plan"]["message_bits"], step, best["derived"]


@pytest.mark.parametrize("kind", ["allreduce", "sgp", "osgp", "adpsgd-shared", "dpsgd"])
def test_every_row_may_send_sixteen_bits_unless_that_is_forbidden(kind):
    assert describe_best(report_on_links(0.8, runs(kind, 1.8)))[0] == 16
    forbidden = runs(kind, 1.8, factors={"benchmark.min_message_bits": 32})
    assert describe_best(report_on_links(0.8, forbidden)) == (32, 1.8, False)


@pytest.mark.parametrize(
    ("on_links", "expected"),
    [(0.8, (16, 1.4, True)), (0.4, (16, 1.6, True)), (0.01, (32, 1.8, False))],
)
def test_only_the_time_on_the_links_is_halved(on_links, expected):
    assert describe_best(report_on_links(on_links, runs("allreduce", 1.8))) == expected


@pytest.mark.parametrize("kind", ["allreduce", "dpsgd"])
@pytest.mark.parametrize(
    ("step", "expected"), [(1.5, (16, 1.5, False)), (1.9, (32, 1.8, False))]
)
def test_a_trial_at_sixteen_bits_decides(kind, step, expected):
    report = report_on_links(0.8, runs(kind, 1.8), runs(kind, step, bits=16))
    assert describe_best(report) == expected
    assert len(report.studies[0].grid.rows) == 1
    assert report.studies[0].main_standing.leaders


def test_a_disappointing_trial_also_counts_against_the_other_form():
    configs = runs("osgp", 1.8), runs("sgp", 1.85), runs("osgp", 1.9, bits=16)
    assert describe_best(report_on_links(0.8, *configs)) == (32, 1.8, False)


def test_the_opening_the_code_and_the_rate_follow_the_sixteen_bit_plan():
    report = report_on_links(8, runs("allreduce", 9, max_batch=None))
    notes, lead = read_notes(report), report.studies[0].lead
    count = int(re.search(r"with 16-bit messages and (\d+) batches", lead)[1])
    assert count == pytest.approx((4 * 47_000 / 64) ** 0.5, rel=0.05)
    assert "unconfirmed" in lead
    assert "compress_hook" in notes["Train"]
    assert f"every {count} batches" in notes["Train"]
    assert f"rate by {64 * count}/B" in notes["Tune"]


def test_pairs_wait_for_no_partner_once_their_transfer_is_hidden():
    slowed = runs("adpsgd-shared", 2.6, condition="slow rank")
    report = report_on_links(1.6, runs("adpsgd-shared", 1.6), slowed)
    best = report.studies[0].verdicts[1].record()["ranking"][0]
    assert best["samples_per_second"] == pytest.approx((1 + 1 / 3) * RANK_RATE)


def test_a_pair_averages_no_faster_than_one_host_core():
    """A core of 40 Gbit/s takes 8/3 passes over a message, which is 27 ms."""
    fast = runs("adpsgd", 1.2)
    assert describe_best(report_on_links(0.1, fast)) == (32, 1.2, False)

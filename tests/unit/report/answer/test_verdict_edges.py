"""The verdict and its sentences where several rows, sizes or conditions compete."""

import pytest

from dsgd_bench.report.answer.notes import join_algorithms
from dsgd_bench.report.tables.numbers import TIMES
from tests.support.runs.report_verdicts import make_runs, single_verdict
from tests.unit.report.answer.test_answer import answer, note, on_nodes, summarize


def make_steady(kind, seconds, runs=12):
    """Return enough runs for a significant lead, which vary alike in all rows."""
    return make_runs(kind, *(seconds * (1 + run / 100) for run in range(runs)))


def list_kinds(configs):
    return [config.algorithm for config in configs]


def test_each_row_is_the_winner_close_or_behind():
    times = {"sgp": 1.0, "dasgd": 1.05, "allreduce": 2.0, "dpsgd": 3.0}
    verdict = single_verdict(*(make_steady(*item) for item in times.items()))
    assert list_kinds([verdict.winner, *verdict.close]) == ["sgp", "dasgd"]
    assert list_kinds(verdict.behind) == ["allreduce", "dpsgd"]


def test_a_winning_all_reduce_states_its_lead_over_the_runner_up():
    times = {"allreduce-bucketed": 1.0, "sgp": 1.5, "allreduce": 2.0}
    verdict = single_verdict(*(make_runs(*item) for item in times.items()))
    record = verdict.record()
    assert (record["rival"], record["speedup"]) == ("sgp", pytest.approx(1.5))


@pytest.mark.parametrize(("runs", "is_needed"), [(5, True), (6, False)])
def test_six_real_seeds_need_no_estimate(runs, is_needed):
    rows = make_steady("sgp", 1.0, runs), make_steady("allreduce", 2.0, runs)
    assert single_verdict(*rows).needs_estimate == is_needed


def test_the_row_with_the_lowest_loss_is_named_if_all_miss():
    verdict = single_verdict(make_runs("sgp", "missed"), make_runs("dasgd", "missed"))
    assert verdict.sentence.startswith("No algorithm reaches the target")
    assert verdict.sentence.endswith("ends with the lowest loss, 0.600.")


@pytest.mark.parametrize(("seconds", "is_slower"), [(2.1, False), (2.4, True)])
def test_more_nodes_are_slower_only_by_over_a_tenth(seconds, is_slower):
    small, large = make_runs("sgp", 2.0), make_runs("sgp", seconds)
    lead = note(answer(on_nodes(2, small), on_nodes(8, large)), "Scaling")
    assert ("at best 2.40 s on 8, against 2.00 s on 2" in lead) == is_slower
    assert ("more nodes are slower" in lead) == is_slower


def test_the_scaling_goes_from_the_smallest_to_the_largest_size():
    times = {"allreduce": (8, 5, 2), "sgp": (9, 5, 3), "dasgd": (7, 5, 3.5)}
    rows = [
        on_nodes(nodes, make_runs(kind, float(seconds)))
        for kind, row in times.items()
        for nodes, seconds in zip((2, 4, 8), row, strict=True)
    ]
    assert note(answer(*rows), "Scaling") == (
        f"From 2 to 8 nodes, all-reduce sped up 4.0{TIMES},"
        f" the others 2.0 to 3.0{TIMES}."
    )


def test_a_long_list_counts_the_names_that_it_omits():
    kinds = "adpsgd", "dasgd", "dpsgd", "dsgt", "osgp", "sgp", "swift"
    configs = summarize(*(make_runs(kind, 1.0) for kind in kinds))
    assert join_algorithms(configs).endswith(" and 3 more")

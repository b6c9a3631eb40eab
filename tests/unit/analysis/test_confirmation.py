"""The choice of a pair by the first seed, and its test on new seeds."""

from itertools import product

import pytest

from dsgd_bench.analysis.confirmation import NEW_SEEDS, choose_pair
from tests.support.runs.report_verdicts import make_runs, single_verdict


def confirm(leader, baseline, dasgd=1.2):
    """Return the verdict, given the times of the pair on the new seeds."""
    return single_verdict(
        make_runs("adpsgd", 1.0, *leader),
        make_runs("dasgd", dasgd),
        make_runs("sgp", 3.0),
        make_runs("allreduce", 2.1),
        make_runs("allreduce-bucketed", 2.0, *baseline),
    )


def test_the_first_seed_chooses_the_leader_and_the_best_all_reduce():
    leader, baseline, _ = choose_pair(confirm([], []).configs)
    assert (leader.name, baseline.name) == ("AD-PSGD", "bucketed all-reduce")


@pytest.mark.parametrize("seconds", [0.95, 2.0, None])
def test_nothing_is_repeated_without_a_lead(seconds):
    verdict = single_verdict(make_runs("sgp", seconds), make_runs("allreduce", 1.0))
    assert choose_pair(verdict.configs) is None


def test_single_runs_do_not_overtake_the_pair_and_only_new_seeds_give_its_lead():
    verdict = confirm([2.0] * NEW_SEEDS, [2.6] * NEW_SEEDS)
    assert [row.name for row in verdict.leaders] == ["AD-PSGD", "DASGD"]
    assert verdict.lead.significant
    assert verdict.lead.speedups == pytest.approx([1.3] * NEW_SEEDS)


def test_a_pair_that_the_first_seed_did_not_choose_is_not_confirmed():
    verdict = confirm([0.5] * NEW_SEEDS, [2.0] * NEW_SEEDS, dasgd=0.9)
    assert not verdict.lead.significant


@pytest.mark.slow
@pytest.mark.ci
def test_equal_rows_are_confirmed_in_one_of_the_64_equally_likely_outcomes():
    outcomes = product([1.0, 4.0], repeat=NEW_SEEDS)
    leads = [confirm(times, [2.0] * NEW_SEEDS).lead for times in outcomes]
    assert sum(bool(lead and lead.significant) for lead in leads) == 1

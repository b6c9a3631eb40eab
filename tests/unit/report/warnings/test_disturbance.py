"""Verdicts and warnings about a disturbed machine."""

from dataclasses import replace

import numpy as np
import pytest

from dsgd_bench.analysis.decision.verdict import Certainty
from dsgd_bench.analysis.metrics.disturbance import CAUSES, Disturbance
from dsgd_bench.report.warnings.disturbance import check_disturbed
from tests.support.runs.report_verdicts import make_runs, single_verdict

LOAD = Disturbance(worst_rank=0.3, any_rank=0.75, cause=CAUSES[0])
FIGURE = "waited for a core 30 % of the time because of other processes"


def disturbed(runs):
    return [replace(run, times=replace(run.times, disturbance=LOAD)) for run in runs]


def with_budget(runs, seconds):
    budget = {"budget.seconds": seconds}
    return [
        replace(run, trial=replace(run.trial, factors={**run.trial.factors, **budget}))
        for run in runs
    ]


@pytest.mark.parametrize("target", [0.5, None])
@pytest.mark.parametrize(
    ("rival", "seconds", "doubtful"),
    [
        ("allreduce", 3.9, True),  # up to 1 / (1 - 0.75) times too slow
        ("allreduce", 4.1, False),
        ("dasgd", 1.4, True),  # up to 1 / (1 - 0.3) times too slow
        ("dasgd", 1.5, False),
    ],
)
def test_verdict_warns_if_the_lost_time_covers_the_margin(
    rival, seconds, doubtful, target
):
    result = single_verdict(
        disturbed(make_runs("adpsgd", 1.0, target=target)),
        disturbed(make_runs(rival, seconds, target=target)),
    )
    assert (f"a rank of {rival} {FIGURE}" in result.sentence) == doubtful


def test_a_doubtful_lead_is_not_significant():
    winner = make_runs("adpsgd", *np.linspace(1.0, 1.1, 8).tolist())
    rival = make_runs("allreduce", *np.linspace(2.0, 2.2, 8).tolist())
    assert single_verdict(winner, disturbed(rival)).certainty is Certainty.INCONCLUSIVE
    one_run = [*disturbed(rival[:1]), *rival[1:]]
    assert single_verdict(winner, one_run).certainty is Certainty.SIGNIFICANT
    assert single_verdict(disturbed(winner), rival).certainty is Certainty.SIGNIFICANT


@pytest.mark.parametrize(
    ("best", "budget", "doubtful"),
    [(1.0, 3.0, True), (1.0, 5.0, False), (1.0, None, False), (None, 5.0, True)],
)
def test_a_miss_is_doubtful_only_under_a_time_budget(best, budget, doubtful):
    result = single_verdict(
        with_budget(make_runs("adpsgd", best), budget),
        with_budget(disturbed(make_runs("allreduce", None)), budget),
    )
    assert (FIGURE in result.sentence) == doubtful


def test_warning_counts_the_disturbed_runs():
    quiet = make_runs("adpsgd", 1.0, 1.0)
    assert not list(check_disturbed(quiet))
    (text,) = check_disturbed([*quiet, *disturbed(make_runs("allreduce", 9.0))])
    assert "1 of 3 runs" in text
    assert FIGURE in text

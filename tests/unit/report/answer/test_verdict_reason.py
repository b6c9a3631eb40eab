"""The main reason why one algorithm is slower than another."""

from dataclasses import replace

import pytest

from tests.support.runs.report_verdicts import make_runs, single_verdict


@pytest.mark.parametrize(
    ("loser", "reason"),
    [
        ({"spans": {"compute": 1, "waiting": 1}}, "waited 50 % of the time for other"),
        ({"spans": {"compute": 1, "transfer": 3}}, "75 % of the time transferring"),
        ({"epochs": 2.0}, "as many samples"),
        ({"rule": "all-reduce", "all_reduce": 1.5}, "1.50 s for the final all-reduce"),
    ],
)
def test_reason_is_the_largest_contribution(loser, reason):
    assert (
        reason
        in single_verdict(
            make_runs("allreduce", 1.0), make_runs("dpsgd", 2.0, **loser)
        ).sentence
    )


@pytest.mark.parametrize(
    ("waiting", "reason"),
    [(1 / 3, "left 25 % of its ranks idle"), (3, "waited 75 % of the time")],
)
def test_a_dropped_rank_is_idle_rather_than_waiting(waiting, reason):
    spans = {"compute": 1, "waiting": waiting}
    (run,) = make_runs("allreduce-balanced", 2.0, factor=2.0, spans=spans)
    assert (run.trial.slow_ranks, run.trial.workers) == (1, 4)
    trial = replace(run.trial, settings={"drop_stragglers": True})
    winner = make_runs("adpsgd", 1.0, factor=2.0)
    assert reason in single_verdict(winner, [replace(run, trial=trial)]).sentence

"""The fastest algorithm and the significance of its lead."""

import pytest

from dsgd_bench.analysis.decision.verdict import Certainty
from dsgd_bench.report.answer.verdict import decide
from tests.support.runs.timed_runs import summarize_runs, timed_runs


@pytest.mark.parametrize(("repeats", "significant"), [(6, False), (7, True)])
def test_winner_of_three_needs_more_evidence_than_winner_of_two(repeats, significant):
    times = {"adpsgd": 1.0, "dpsgd": 2.0, "allreduce": 3.0}
    lines = summarize_runs(
        *(timed_runs(kind, [time] * repeats) for kind, time in times.items())
    )
    (verdict,) = decide(lines)
    assert verdict.winner.algorithm == "adpsgd"
    assert verdict.lead.ratio.value == pytest.approx(1 / 3)
    assert (verdict.certainty is Certainty.SIGNIFICANT) is significant


def test_winner_must_beat_every_other_algorithm():
    noisy = timed_runs("sgp", [0.5, 0.5] + [4.0] * 6)
    (verdict,) = decide(
        summarize_runs(
            timed_runs("adpsgd", [1] * 8), timed_runs("dpsgd", [2] * 8), noisy
        )
    )
    assert verdict.certainty is Certainty.INCONCLUSIVE
    assert [x.algorithm for x in (*verdict.close, *verdict.undecided)] == ["sgp"]
    (missed,) = decide(summarize_runs(timed_runs("adpsgd", [9.0], end=3.0)))
    assert missed.winner is None

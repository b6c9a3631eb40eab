"""Estimates of the run time of a recommendation."""

import pytest

from dsgd_bench.tools.recommender.condition_studies import build_study
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.short_runs import run_time


@pytest.mark.parametrize(
    ("seconds", "text"), [(0.2, "5 s"), (43, "45 s"), (200, "3 min"), (7000, "2 h")]
)
def test_durations_are_rough(seconds, text):
    assert run_time.format_seconds(seconds) == text


def test_estimate_grows_with_ranks_and_shrinks_with_jobs(monkeypatch):
    monkeypatch.setattr(run_time.backends, "gradient_seconds", lambda _: 0.0)
    monkeypatch.setattr(run_time, "format_seconds", str)

    def seconds(ranks, jobs):
        study = build_study(Conditions(ranks), 1)
        return float(run_time.describe_untuned(study, jobs).split()[-1])

    assert seconds(16, 1) == pytest.approx(4 * seconds(8, 2))

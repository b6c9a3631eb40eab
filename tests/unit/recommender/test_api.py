"""The public function `dsgd_bench.recommend`."""

import pytest

import dsgd_bench as db
from dsgd_bench.config.conditions import Conditions
from tests.support.recommend_studies import SOFTMAX_STUDY


@pytest.mark.slow
def test_sensitivity_agrees_with_a_direct_recommendation(tmp_path):
    """The slowdown starts at a time that only runs with slow gradients reach."""
    study, speeds = tmp_path / "mine.toml", tmp_path / "speeds.csv"
    study.write_text(SOFTMAX_STUDY)
    speeds.write_text("seconds,rank,factor\n3,0,100\n3,1,10\n3,2,10\n")
    here, there = (
        db.recommend(
            Conditions(
                4, bytes=10**8, gradient_time=gradient, study=study, speeds=speeds
            ),
            repeats=1,
            results=tmp_path,
            progress=False,
        )
        for gradient in (0.3, 1.2)
    )
    assert (here.order[0], there.order[0]) == ("sgp", "asgd")
    assert "The winner would be asgd with a gradient time of 1.2 s" in here.changes


@pytest.mark.slow
def test_competitive_control_is_reported_but_not_recommended(tmp_path):
    study = tmp_path / "mine.toml"
    study.write_text(SOFTMAX_STUDY)
    requested = Conditions(4, bytes=10**8, bandwidth=1e8, study=study)
    result = db.recommend(requested, repeats=1, results=tmp_path, progress=False)
    times = result.results.points
    assert times["algorithm"][times["time_to_target"].argmin()] == "independent"
    assert repr(result).startswith("This workload does not need communication")
    assert "independent (control)" in repr(result)
    assert sorted(result.order) == ["asgd", "sgp"]
    assert "independent" not in result.verdict + result.changes

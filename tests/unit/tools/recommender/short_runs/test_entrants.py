"""The algorithms that enter a tuned recommendation."""

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.tools.recommender.condition_studies import build_study
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.short_runs.entrants import (
    PROXY_MAX_PERIOD,
    complete_study,
)
from tests.support.recommend_studies import SOFTMAX_STUDY


def test_every_algorithm_enters_or_has_a_reason():
    base = build_study(Conditions(2), 1)
    study, rejected = complete_study(base, all_algorithms=True, jobs=1)
    entered = [trial.algorithm.kind for trial in study.trials]
    left_out = [label.partition(",")[0] for label in rejected]
    assert sorted(entered + left_out) == sorted(ALGORITHMS)
    diloco = study.trials[entered.index("diloco")]
    assert diloco.algorithm.settings["every"] == PROXY_MAX_PERIOD


def test_algorithm_that_cannot_run_is_listed_with_the_reason(tmp_path):
    path = tmp_path / "mine.toml"
    path.write_text(SOFTMAX_STUDY.replace("lr = 1.5", "lr = 1.5\nmomentum = 0.5"))
    base = build_study(Conditions(4, study=path), 1)
    study, rejected = complete_study(base, all_algorithms=True, jobs=1)
    assert "momentum" in rejected["qgm"]
    assert "qgm" not in {trial.algorithm.kind for trial in study.trials}


def test_own_study_gains_only_allreduce_and_the_control(tmp_path):
    path = tmp_path / "mine.toml"
    path.write_text(SOFTMAX_STUDY)
    base = build_study(Conditions(4, study=path), 1)
    study, _ = complete_study(base, all_algorithms=False, jobs=1)
    kinds = sorted(trial.algorithm.kind for trial in study.trials)
    assert kinds == ["allreduce", "asgd", "independent", "sgp"]

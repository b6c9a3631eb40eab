"""Measurement of the user's problem for a prediction."""

import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.tools.recommender import workload
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.tuning import backends
from tests.support.studies.recommend_studies import SOFTMAX_STUDY

MODEL_BYTES = 4 * (20 + 1) * 10


@pytest.fixture
def prepare(tmp_path, monkeypatch):
    """Return a function that prepares a study whose gradient takes a given time."""
    path = tmp_path / "mine.toml"
    path.write_text(SOFTMAX_STUDY)

    def prepared(seconds, **values):
        monkeypatch.setattr(backends, "gradient_seconds", lambda _: seconds)
        requested = Conditions(4, study=path, **values)
        return workload.prepare(requested, tmp_path)

    return prepared


def test_gradient_time_is_measured_once_per_problem(prepare):
    scenario = prepare(0.002)
    assert scenario.conditions == Conditions(4, bytes=MODEL_BYTES, gradient_time=0.002)
    notes = " ".join(scenario.notes)
    assert f"{MODEL_BYTES} B" in notes
    assert "2 ms for a batch of 16, measured on the CPU of" in notes
    assert prepare(0.003) == scenario
    other_batch = prepare(0.003, settings=["problem.batch=8"])
    assert other_batch.conditions.gradient_time == 0.003


def test_given_and_emulated_times_override_the_measurement(prepare):
    emulated = ["compute.mode=emulated", "compute.seconds=0.05"]
    assert prepare(0.002, settings=emulated).conditions.gradient_time == 0.05
    given = prepare(0.002, settings=emulated, gradient_time=0.7, bytes=1000)
    assert (given.conditions.gradient_time, given.conditions.bytes) == (0.7, 1000)
    assert len(given.notes) == 1


def test_a_study_of_several_problems_is_rejected(prepare):
    with pytest.raises(ConfigError, match="sweeps its problem"):
        prepare(0.002, settings=["problem.batch=[8, 16]"])


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"study": "smoke", "workload": "mine.py:make"}, "both a study and a workload"),
        ({"settings": ["problem.batch=8"]}, "give --workload or --study"),
    ],
)
def test_contradictory_conditions_are_rejected(values, message):
    with pytest.raises(ConfigError, match=message):
        Conditions(4, **values)


@pytest.mark.parametrize("idle", [{"slow_ranks": 2}, {"slow_links": 2}])
def test_a_count_without_its_slowdown_gets_a_warning(idle, tmp_path, capsys):
    workload.prepare(Conditions(ranks=4, **idle), tmp_path)
    assert "has no effect" in capsys.readouterr().err

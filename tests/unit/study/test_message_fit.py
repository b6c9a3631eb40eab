"""The forms of a model that exceeds ``large_messages.parameters``."""

from types import SimpleNamespace

import pytest

from dsgd_bench.config import read_study
from dsgd_bench.config.identity import trial_id
from dsgd_bench.spec.forms import LargeMessagesSpec
from dsgd_bench.study import message_fit, plan

LIMIT = LargeMessagesSpec().parameters
SWEEP = (
    *("problem.hidden=[33]", "study.ranks=2", "forms.accumulation=[1]"),
    'axes.algorithms=["sgp"]',
)


def read_sweep(monkeypatch, parameters, *changes):
    problem = SimpleNamespace(dimension=parameters)
    monkeypatch.setattr(plan, "build_problem", lambda _: problem)
    return read_study("sweep", [*SWEEP, *changes])


@pytest.mark.parametrize(
    "changes",
    [
        ['axes.slowdowns=["none"]'],
        ['axes.slowdowns=["2x", "delays"]'],
        ["slowdown.kind=none"],
        ["large_messages.parameters=0"],
        ["compute.mode=measured", "large_messages.throttled=false"],
    ],
)
def test_a_large_model_gains_forms_without_large_messages(monkeypatch, changes):
    study = read_sweep(monkeypatch, LIMIT + 1, *changes)
    fitted = message_fit.fit_to_model(study)

    before, after = (
        {trial_id(x): x.cell for x in each.trials if not x.cell.table}
        for each in (study, fitted)
    )
    assert before.items() <= after.items()
    added = [x for x in fitted.trials if trial_id(x) in after.keys() - before.keys()]
    assert {trial.cell.addition for trial in added} == {"form"}
    for slowdown in {trial.slowdown.kind for trial in study.trials}:
        kinds = {x.algorithm.kind for x in added if x.slowdown.kind == slowdown}
        assert {"allreduce-bucketed", "osgp"} <= kinds
    assert "also tries overlap" in message_fit.describe_change(fitted)
    assert message_fit.fit_to_model(fitted) is fitted


def test_a_model_at_the_limit_gains_no_forms(monkeypatch):
    study = read_sweep(monkeypatch, LIMIT, 'axes.slowdowns=["none"]')
    assert message_fit.fit_to_model(study) is study

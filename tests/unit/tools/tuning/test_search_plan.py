"""Searches that slowdowns share, and the announcement of their duration."""

import pytest

from dsgd_bench.study.search_runs import FIRST_SEARCH_SEED
from tests.support.studies.tuning_studies import make_study, read_back, tune

SLOWDOWN = {"kind": "constant", "ranks": [0], "factor": [1, 2]}


@pytest.mark.parametrize(
    ("kind", "budget", "searched"),
    [
        ("allreduce", "steps", {1}),
        ("sgp", "steps", {1}),
        ("allreduce", "seconds", {1, 2}),
        ("allreduce-balanced", "steps", {1, 2}),
        ("localsgd", "steps", {1, 2}),
        ("adpsgd", "steps", {1, 2}),
    ],
)
def test_only_equal_training_shares_a_search(kind, budget, searched, runs, tmp_path):
    head = {"budget": {budget: 200}}
    study = make_study(algorithm={"kind": kind}, slowdown=SLOWDOWN, study=head)
    tuned = tune(study, tmp_path)
    assert {t.slowdown.factor for t in runs if t.seed >= FIRST_SEARCH_SEED} == searched
    assert {t.slowdown.factor for t in runs if t.seed < FIRST_SEARCH_SEED} == {1, 2}
    assert all(trial.tuning for trial in read_back(tuned.text, tmp_path).trials)


def test_finished_searches_take_no_time(runs, tmp_path):
    study, estimates = make_study(slowdown=SLOWDOWN), []
    first = tune(study, tmp_path, admit=estimates.append)
    runs.clear()
    assert tune(study, tmp_path, admit=estimates.append).text == first.text
    assert estimates[0] > estimates[1] == len(runs) == 0

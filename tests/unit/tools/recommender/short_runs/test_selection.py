"""The tuning effort of a recommendation."""

import pytest

from dsgd_bench.tools.recommender.condition_studies import build_study
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.short_runs.selection import search_options
from tests.support.recommend_studies import SOFTMAX_STUDY


@pytest.mark.parametrize(("ranks", "trials"), [(16, 16), (17, 12), (64, 8)])
def test_default_trials_depend_on_the_ranks(ranks, trials):
    assert search_options(build_study(Conditions(ranks), 1), None).trials == trials


def test_argument_overrides_the_tune_table_which_overrides_the_defaults(tmp_path):
    path = tmp_path / "mine.toml"
    path.write_text(f"{SOFTMAX_STUDY}[tune]\ntrials = 30\nseeds = 4")
    study = build_study(Conditions(4, study=path), 1)
    assert search_options(study, None).trials == 30
    options = search_options(study, 5)
    assert (options.trials, options.seeds) == (5, 4)

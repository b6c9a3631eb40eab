"""The per-trial cards of the HTML page."""

import re
import tomllib
from dataclasses import replace

import pytest

from dsgd_bench import report
from dsgd_bench.config import read_study, to_toml
from dsgd_bench.report.html import trial_cards
from tests.support.runs import synthetic
from tests.support.runs.report_pages import make_runs, make_study, page_body


def timing_entries(**fields):
    (run,) = make_runs(["dpsgd"])
    fields = {"seconds": 3.0, "resolution": 0.25, "free_average": 1.0} | fields
    toy = make_study([replace(run, target=replace(run.target, **fields))])
    (card,) = trial_cards.build_cards(toy)
    body = page_body(toy)
    assert all(f"<dt>{label}</dt><dd>{value}" in body for label, value in card.timing)
    return card.outcome, dict(card.timing)


@pytest.mark.parametrize("rule", trial_cards.RULE_DESCRIPTIONS)
def test_explains_the_time_to_target(rule):
    _, shown = timing_entries(rule=rule, all_reduce=2.0)
    charge = "included in the time" if rule == "all-reduce" else "not included"
    assert shown == {
        "Time to target": "3.00 s",
        "Rule": trial_cards.RULE_DESCRIPTIONS[rule],
        "Resolution": "0.250 s",
        "Free average": "1.00 s (the papers' convention)",
        "Final all-reduce": f"2.00 s, {charge}",
    }


def test_missed_target_has_no_rule_or_resolution():
    _, shown = timing_entries(
        seconds=None, resolution=None, rule=None, free_average=None
    )
    assert list(shown) == ["Time to target", "Free average", "Final all-reduce"]
    assert shown["Time to target"] == "not reached"


def test_a_legacy_time_has_no_final_all_reduce():
    _, shown = timing_entries(legacy=True, rule=None)
    assert "Final all-reduce" not in shown


FACTOR = 10.0


@pytest.mark.parametrize("name", ["smoke", "papers", "regimes", "slow-links"])
def test_settings_form_a_study_file_of_the_same_trial(name):
    for trial in read_study(name).trials[:3]:
        asked = trial.flat()
        (again,) = read_study(tomllib.loads(to_toml.format_study(asked))).trials
        assert again.flat() == asked | {"repeat": 0}


def test_default_settings_are_omitted():
    text = to_toml.format_study(synthetic.make_trial().flat())
    assert 'kind = "allreduce"' in text
    assert "momentum" not in text


@pytest.fixture(scope="module")
def cards(tmp_path_factory):
    """Return the cards of a trial with a slow worker, and of one that crashed."""
    folder = tmp_path_factory.mktemp("results") / "toy"
    for kind in ("asgd", "adpsgd"):
        toy = synthetic.make_trace(
            synthetic.make_trial(kind, factor=FACTOR), moments=10
        )
        home = synthetic.save(toy, folder)
    (home / "READY").unlink()
    (home / "trace.h5").unlink()
    (home / "ERROR").write_text("rank 3 was killed")
    (study,) = report.read_report(folder).studies
    return {
        card.name.partition(",")[0]: card for card in trial_cards.build_cards(study)
    }


def test_card_has_outcome_and_reproduction_commands(cards):
    card = cards["asgd"]
    again, timeline = card.commands.splitlines()
    assert again.startswith("dsgd-bench run ")
    assert again.endswith(f"{card.id}/trace.h5 --results again")
    assert timeline.startswith("dsgd-bench timeline ")
    assert card.outcome.startswith("reached the target after ")
    assert card.checks.endswith("checks fail")  # a toy trace lacks variables
    assert card.checks.startswith(f"{len(card.failures)} of ")


def test_histogram_heights_match_staleness_counts(cards):
    """The slow worker's gradients are rare, and stale."""
    heights = re.findall(r"M(\S+) 1v-(\S+?)h", cards["asgd"].histogram)
    (fresh, most), (stale, least) = ((float(x), float(y)) for x, y in heights)
    assert fresh < stale < 1.0
    assert 0.0 < least < most == 1.0


def test_crashed_trial_has_settings_and_reason(cards):
    card = cards["adpsgd"]
    assert card.outcome == "crashed: rank 3 was killed"
    assert (card.commands, card.blocked, card.histogram, card.checks) == (
        "",
        "",
        "",
        "",
    )
    assert tomllib.loads(card.settings)["slowdown"]["factor"] == 10.0

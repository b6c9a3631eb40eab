"""Order and content of the HTML page, checked without a browser."""

import html
import re
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.analysis.expectations.findings import FAILS, HOLDS
from dsgd_bench.report.collect import CollectedTrials
from dsgd_bench.report.export.bundle_comparison import ReportComparison
from dsgd_bench.report.figures.drawing import RenderedFigure
from dsgd_bench.report.html import page, table_parser, trial_cards
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables import renderers
from tests.support import synthetic

MARKUP = "<script>\"x\" & 'y'</script>"
KINDS = ("allreduce", "adpsgd")


def make_runs(kinds=KINDS, factors=(10.0,), **options):
    trials = [synthetic.trial(k, factor=f, **options) for f in factors for k in kinds]
    return [summarize(synthetic.run(trial, moments=200)) for trial in trials]


def make_study(of, name="toy"):
    return StudyReport.of(CollectedTrials(Path(name), rows=of))


def make_figure(caption, leads_study=None):
    return RenderedFigure(Path(), (), caption, "<svg/>", "<svg />", leads_study)


def page_body(*studies, drawings=()):
    """Return the body of the page, with character references resolved."""
    return html.unescape(page.render(studies, "", drawings).partition("<body>")[2])


def assert_order(body, *parts):
    places = [body.index(part) for part in parts]
    assert places == sorted(places)


def test_the_answer_precedes_the_evidence_and_the_caveats():
    toy = make_study(make_runs())
    body = page_body(
        toy, drawings=[make_figure("shares"), make_figure("the loss", "toy")]
    )
    assert_order(
        body,
        toy.verdicts[0].sentence,
        'alt="the loss"',
        "<table>",
        "Expected behavior from the papers",
        toy.warnings[0].text,
        'alt="shares"',
    )


@pytest.mark.slow
def test_verdicts_beyond_the_sixth_are_collapsed():
    toy = make_study(make_runs(factors=range(1, 10)))
    shown, _, rest = page_body(toy).partition("<details><summary>3 more conditions")
    folded = rest.partition("</details>")[0]
    assert all(verdict.sentence in shown for verdict in toy.verdicts[:6])
    assert all(verdict.sentence in folded for verdict in toy.verdicts[6:])


def test_the_warning_about_the_control_precedes_all_studies():
    needless = make_study(make_runs((*KINDS, "independent")), "second")
    warning = needless.control_warning
    assert warning.startswith("This workload does not need communication")
    assert_order(
        page_body(make_study(make_runs()), needless), "second:", warning, "<section>"
    )
    assert page_body(needless).count(warning) == 1
    notebook = html.unescape(page.render_summary([needless]))
    assert_order(notebook, warning, needless.verdicts[0].sentence, "<table>")


@pytest.mark.parametrize("outcome", [HOLDS, FAILS])
def test_checks_against_the_papers_are_collapsed_unless_one_fails(outcome):
    toy = make_study(make_runs())
    answer = toy.answers[0]
    finding = replace(answer.findings[0], verdict=outcome)
    toy = replace(toy, answers=(replace(answer, findings=(finding,)),))
    (tag,) = re.findall(r'<details class="card papers"[^>]*>', page_body(toy))
    assert ("open" in tag) == (outcome == FAILS)


@pytest.mark.parametrize(("target", "time"), [(0.5, "time to target"), (None, "epoch")])
def test_the_table_begins_with_the_winner_and_its_time(target, time):
    toy = make_study(make_runs(target=target))
    assert toy.configs[0].algorithm == "allreduce"
    body = page_body(toy)
    assert re.search(r'<th class="number result">(.*)', body)[1] == time
    assert re.findall(r"<tr id=.*?</a>", body)[0].count(">adpsgd<") == 1
    assert re.findall(r'data-badge="(\w+)"', body) == ["fastest"]


def test_sorting_keeps_every_cell_in_its_row():
    toy = make_study(make_runs(factors=(1.0, 10.0)))
    (expected,) = table_parser.html_tables(renderers.render_html(toy.results))
    shown = table_parser.html_tables(page.render([toy], "", []))[0]
    assert len(set(shown) & set(expected)) == len(shown) - 1  # all but the bars


def test_no_row_is_marked_as_fastest_if_all_miss_the_target():
    assert "data-badge" not in page_body(make_study(make_runs(target=1e-9)))


def test_figures_do_not_count_as_a_difference_in_a_bundle():
    toy = make_study(make_runs())
    figures = [
        make_figure("the loss", "toy"),
        SimpleNamespace(caption="own", svg="<svg/>"),
    ]
    comparison = ReportComparison([toy], same_code=True)
    stored, recomputed = (page.render([toy], "", each) for each in (figures, []))
    comparison.add("report.html", stored, recomputed)
    assert comparison.differences == []
    assert comparison.values > 0


def test_names_from_users_stay_text():
    renamed = [
        replace(row, trial=replace(row.trial, slowdown=MARKUP))
        for row in make_runs((*KINDS, "independent"))
    ]
    toy = make_study(renamed, MARKUP)
    assert MARKUP in toy.verdicts[0].text
    whole = page.render([toy, toy], MARKUP, [make_figure(MARKUP, MARKUP)])
    assert whole.count("<script>") == 1
    assert '"x"' not in whole
    assert "<script>" not in page.render_summary([toy])


def timing_entries(**fields):
    (row,) = make_runs(["dpsgd"])
    fields = {"seconds": 3.0, "gap": 0.25, "free_average": 1.0} | fields
    toy = make_study([replace(row, target=replace(row.target, **fields))])
    (card,) = trial_cards.build_cards(toy)
    body = page_body(toy)
    assert all(f"<dt>{label}</dt><dd>{value}" in body for label, value in card.timing)
    return card.outcome, dict(card.timing)


@pytest.mark.parametrize("rule", trial_cards.RULE_DESCRIPTIONS)
def test_a_card_explains_the_time_to_target(rule):
    _, shown = timing_entries(rule=rule, all_reduce=2.0)
    charge = "included in the time" if rule == "all-reduce" else "not included"
    assert shown == {
        "Time to target": "3.00 s",
        "Rule": trial_cards.RULE_DESCRIPTIONS[rule],
        "Resolution": "0.250 s",
        "Free average": "1.00 s (the papers' convention)",
        "Final all-reduce": f"2.00 s, {charge}",
    }


def test_a_card_of_a_miss_has_no_rule_and_no_resolution():
    _, shown = timing_entries(seconds=None, gap=None, rule=None, free_average=None)
    assert list(shown) == ["Time to target", "Free average", "Final all-reduce"]
    assert shown["Time to target"] == "not reached"


def test_a_card_marks_the_earlier_definition():
    outcome, shown = timing_entries(legacy=True, rule=None)
    assert outcome == "reached the target after 3.00 s (legacy)"
    assert "not comparable" in shown["Rule"]
    assert "Final all-reduce" not in shown

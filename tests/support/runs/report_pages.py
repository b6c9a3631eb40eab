"""Synthetic studies for the tests of tables and the HTML page."""

import html
from pathlib import Path

from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.report.collect import CollectedTrials
from dsgd_bench.report.html import page
from dsgd_bench.report.study import StudyReport
from tests.support.runs import synthetic

KINDS = ("allreduce", "adpsgd")


def make_runs(kinds=KINDS, factors=(10.0,), **options):
    trials = [
        synthetic.make_trial(k, factor=f, **options) for f in factors for k in kinds
    ]
    return [summarize(synthetic.make_trace(trial, moments=200)) for trial in trials]


def make_study(of, name="toy"):
    return StudyReport.of(CollectedTrials(Path(name), rows=of))


def page_body(*studies, drawings=()):
    """Return the body of the page, with character references resolved."""
    return html.unescape(page.render(studies, "", drawings).partition("<body>")[2])

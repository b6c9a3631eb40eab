"""The Markdown, CSV and JSON summaries."""

import json

import pytest

from dsgd_bench import report
from dsgd_bench.analysis.expectations.findings import HOLDS, INCONCLUSIVE
from dsgd_bench.report.export import summary_files
from tests.support.runs import synthetic
from tests.support.runs.expectation_studies import ASYNC_SLOWDOWN
from tests.support.runs.timed_runs import cached_trial


@pytest.mark.usefixtures("few_figures")
def test_json_has_every_finding_with_its_range(expectations_report):
    content = json.loads((expectations_report[0] / "summary.json").read_text())
    by_name = {each["name"]: each for each in content["studies"][0]["expectations"]}
    assert by_name[ASYNC_SLOWDOWN]["verdict"] == INCONCLUSIVE
    by_verdict = {each["verdict"]: each for each in by_name[ASYNC_SLOWDOWN]["findings"]}
    violation = by_verdict[INCONCLUSIVE]
    assert violation["measured"] > violation["high"]
    assert by_verdict[HOLDS]["low"] <= by_verdict[HOLDS]["measured"]


@pytest.mark.slow
def test_json_is_valid_with_mostly_missed_targets(tmp_path):
    for repeat in range(3):
        synthetic.save(
            synthetic.make_trace(cached_trial("allreduce", repeat=repeat)), tmp_path
        )
        toy = synthetic.make_trace(cached_trial("adpsgd", repeat=repeat))
        toy.arrays["loss_of_mean"] += repeat  # all but the first miss the target
        synthetic.save(toy, tmp_path)
    text = summary_files.to_json(report.read_report(tmp_path).studies, "")
    (study,) = json.loads(text, parse_constant=pytest.fail)["studies"]
    median = study["points"][1]["time_to_target_s"]
    assert median["value"] is None
    assert median["bound"] > 3.0

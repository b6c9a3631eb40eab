"""Rows that ``--contenders`` omits show a throughput, and never a time."""

from dataclasses import replace

from msgspec import structs

from dsgd_bench.analysis.aggregation import trial_info
from dsgd_bench.config import read_study
from dsgd_bench.spec.contenders import Prediction
from tests.support.runs.report_curves import make_study
from tests.support.runs.report_verdicts import make_runs
from tests.unit.report.answer.test_answer import list_times, note

CHANGES = "forms.contenders=true", "study.ranks=4,8", "slowdown.kind=none"

THROUGHPUTS = {"allreduce": 1000.0, "sgp": 1100.0, "adpsgd": 900.0, "dasgd": 520.0}


def make_overview(is_omitted):
    runs, omitted = [], []
    for planned in read_study("sweep", CHANGES).trials:
        kind = planned.algorithm.kind
        if planned.compute.parameters or kind not in THROUGHPUTS:
            continue
        choice = structs.replace(
            planned.choice, prediction=Prediction(THROUGHPUTS[kind])
        )
        trial = structs.replace(planned, choice=choice)
        if is_omitted(kind, trial.ranks):
            omitted.append((trial, "pilot: probes predict a longer time"))
        else:
            (run,) = make_runs(kind, 8.0 / trial.ranks)
            runs.append(replace(run, trial=trial_info(trial, "sweep")))
    return replace(make_study(runs), omitted_forms=tuple(omitted)).overview


def test_an_omitted_row_has_its_throughput_and_a_reason_but_no_scaling():
    overview = make_overview(
        lambda kind, ranks: kind == "dasgd" or (kind, ranks) == ("adpsgd", 8)
    )
    times = list_times(overview)
    assert times["AD-PSGD"] == ["2.00", "[90 %]"]
    assert times["DASGD"] == ["[52 %]", "[52 %]"]
    assert "Brackets mark skipped algorithms, whose speed" in overview.footnote
    assert "all-reduce sped up 2.0" in note(overview, "Scaling")
    assert ", SGP 2.0" in note(overview, "Scaling")
    assert "--tune" not in note(overview, "Next")
    assert not overview.caveats

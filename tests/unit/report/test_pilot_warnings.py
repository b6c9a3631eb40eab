"""The warnings about a pilot's target, and about rivals that never finished a run."""

from pathlib import Path

import pytest
from msgspec import structs

from dsgd_bench.report.collect import CollectedTrials
from dsgd_bench.report.warnings import pilot
from dsgd_bench.spec.cell import CellSpec
from tests.support.runs import synthetic
from tests.support.runs.known_runs import change
from tests.support.runs.report_verdicts import make_runs
from tests.unit.report.answer.test_answer import on_nodes, summarize


@pytest.mark.parametrize(
    ("ranks", "steps", "origin", "warns"),
    [
        (8, 160, "pilot", False),
        (32, 60, "pilot", True),
        (32, 60, "written", False),
        (32, 400, "pilot", False),
    ],
)
def test_an_early_target_is_named_above_8_ranks(ranks, steps, origin, warns):
    runs = make_runs("allreduce", 1.0, steps=steps)
    runs = on_nodes(ranks, runs, **{"problem.kind": "torch"})
    configs = summarize(change(runs, "trial", origins={"target": origin}))
    lines = list(pilot.check_early_target(configs))
    assert ["add --target-steps 1600" in line for line in lines] == [True] * warns


def test_only_a_crashed_rival_is_a_warning():
    omitted = []
    for kind, reason in ("sgp", "failure: memory ran out"), ("dasgd", "pilot: slow"):
        trial = synthetic.make_trial(kind)
        omitted.append(
            (structs.replace(trial, cell=CellSpec(role="candidate")), reason)
        )
    (line,) = pilot.check_crashed_rivals(CollectedTrials(Path(), omitted=omitted))
    assert line.startswith("SGP is left out, because memory ran out.")

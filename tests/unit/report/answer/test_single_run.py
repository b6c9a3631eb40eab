"""One run of a workload shows its throughput, and is not presented as a result."""

from dataclasses import replace

import pytest

from dsgd_bench.spec.contenders import RateSearch
from dsgd_bench.spec.trial import FormChoice, FormOption
from tests.support.runs import synthetic, tuned_runs
from tests.support.runs.known_runs import change, disturb
from tests.support.runs.report_verdicts import make_runs, single_verdict
from tests.unit.report.answer.test_answer import answer, note, on_nodes, result_of

WORKLOAD = {"problem.kind": "torch", "problem.workload": "make@28c91914"}


def make_pair(samples, throughput=1.6, runs=1):
    """Return SGP and all-reduce; without `samples`, SGP misses the target."""
    seconds = samples and samples / throughput
    rival = make_runs("sgp", *[seconds] * runs, epochs=samples)
    baseline = make_runs("allreduce", *[1.0] * runs)
    return on_nodes(4, rival, **WORKLOAD), on_nodes(4, baseline, **WORKLOAD)


def test_the_line_has_the_throughput_the_break_even_point_and_the_run():
    overview = answer(*make_pair(1.25))
    assert overview.lead.startswith("One run of a workload cannot name a winner.")
    text = result_of(overview)
    assert text.startswith(
        "SGP processes samples 60 % faster than all-reduce, so it wins unless it needs"
        " 60 % more samples."
    )
    assert text.endswith(
        "In one run, SGP needed 25 % more samples, and was 1.28 times as fast."
        " To decide, use --confirm."
    )


def test_a_lower_throughput_needs_fewer_samples():
    text = result_of(answer(*make_pair(1.2, throughput=0.8)))
    assert "20 % more slowly than all-reduce, so it wins only if it needs at" in text
    assert "least 20 % fewer samples." in text
    assert "all-reduce was 1.50 times as fast" in text


@pytest.mark.parametrize(
    ("samples", "is_withheld"), [(0.99, True), (1.0, False), (1.5, False), (1.51, True)]
)
def test_unusual_samples_at_an_unsearched_rate_give_no_winner(samples, is_withheld):
    verdict = single_verdict(*make_pair(samples, throughput=2.0))
    result = verdict.record()["result"]
    assert result["outcome"] == ("no winner" if is_withheld else "ahead")
    assert result["speedup"] == pytest.approx(2.0 / samples)
    assert result["is_provisional"]
    assert ("learning rate was not searched" in verdict.sentence) == is_withheld


def test_a_miss_at_an_unsearched_rate_gives_no_winner():
    verdict = single_verdict(*make_pair(None))
    assert verdict.result.outcome == "no winner"
    assert "In one run, SGP missed the target. There is no winner" in verdict.sentence


def test_a_tuned_rate_keeps_the_lead_of_one_run():
    search = tuned_runs.runs("sgp", 1.0, lr=0.4)[0].trial.tuning
    runs = [run for row in make_pair(2.0) for run in row]
    tuned = [replace(run, trial=replace(run.trial, tuning=search)) for run in runs]
    result = single_verdict(tuned).result
    assert (result.outcome, result.is_provisional) == ("ahead", True)


def test_several_runs_are_a_result():
    result = single_verdict(*make_pair(2.0, runs=2)).result
    assert (result.outcome, result.is_provisional) == ("ahead", False)


@pytest.mark.parametrize(("failure", "outcome"), [("", "ahead"), ("OOM", "no winner")])
def test_a_contenders_search_counts_unless_it_failed(failure, outcome):
    trial = synthetic.make_trial("sgp")
    options = (FormOption(1, trial.optimizer, trial.budget),)
    choice = FormChoice(options, ("",), search=RateSearch((0.1,), failure=failure))
    (run,), baseline = make_pair(2.0)
    searched = replace(run, trial=replace(run.trial, choice=choice))
    assert single_verdict([searched], baseline).result.outcome == outcome


@pytest.mark.parametrize("origin", ["pilot", "written"])
@pytest.mark.parametrize("lost", [0.0, 0.9])
def test_a_sweep_is_led_to_contenders_and_not_to_tuning(origin, lost):
    rows = [disturb(on_nodes(4, runs, protocol=2), lost) for runs in make_pair(2.0)]
    rows = [change(runs, "trial", origins={"rate": origin}) for runs in rows]
    advice = note(answer(*rows), "Next")
    assert "--contenders --confirm" in advice
    assert "--tune" not in advice  # which rejects --contenders
    assert ("without the written" in advice) == (origin == "written")


@pytest.mark.parametrize(
    ("samples", "options"), [(1.25, "--confirm"), (2.0, "--contenders --confirm")]
)
def test_a_withheld_winner_needs_the_searches(samples, options):
    rows = [on_nodes(4, runs, protocol=2) for runs in make_pair(samples)]
    assert result_of(answer(*rows)).endswith(f"To decide, use {options}.")

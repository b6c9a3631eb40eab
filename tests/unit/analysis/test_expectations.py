"""Every expectation holds on a conforming study and fails when it is violated.

The studies are synthetic: eight ranks, a slowdown of 10 on rank 0, identical runs.
"""

import json
from dataclasses import replace

import msgspec
import pytest

from dsgd_bench import report
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.aggregation import group_runs, summarize
from dsgd_bench.analysis.comparison import compare_configs, keeps_step
from dsgd_bench.analysis.expectations.checks import EXPECTATIONS, check_expectations
from dsgd_bench.analysis.expectations.findings import (
    FAILS,
    HOLDS,
    INCONCLUSIVE,
    NOT_CHECKED,
)
from dsgd_bench.analysis.stats.medians import MIN_RUNS
from dsgd_bench.report.tables import expectations
from dsgd_bench.spec.trial import SlowdownSpec
from tests.support import synthetic

pytestmark = pytest.mark.usefixtures("few_figures")

RANKS, FACTOR = 8, 10.0
CONFORMING_KINDS = [kind for kind, a in ALGORITHMS.items() if a.other_traffic is None]
NOT_APPLICABLE = ("jitter", "slow-network")
"""Expectations that apply only to other kinds of studies."""

SETTINGS = {"odsgd": {"warmup": 0}}
ASYNC_SLOWDOWN = "rates-add-up"


def study_traces(kinds, factors=(1.0, FACTOR), *, settings=None):
    """Return the traces of one study by (kind, factor)."""
    return {
        (kind, factor): synthetic.make_trace(
            synthetic.make_trial(
                kind,
                factor=factor,
                ranks=RANKS,
                target=0.9,
                settings=SETTINGS.get(kind) if settings is None else settings,
            ),
            moments=200,
        )
        for kind in kinds
        for factor in factors
    }


def results_by_name(traces, repeats=MIN_RUNS):
    """Return the answers by expectation name, using `repeats` runs of each trace."""
    once = [summarize(trace) for trace in traces.values()]
    rows = [
        replace(row, trial=replace(row.trial, repeat=repeat, seed=repeat))
        for row in once
        for repeat in range(repeats)
    ]
    return {
        answer.expectation.name: answer
        for answer in check_expectations(compare_configs(group_runs(rows)))
    }


def verdict_of(name, traces, *, subject=""):
    """Return the verdict on one expectation, or on its findings for `subject`."""
    answer = results_by_name(traces)[name]
    if not subject:
        return answer.verdict
    result = [f for f in answer.findings if f.subject.startswith(subject)]
    return next((f.verdict for f in result if f.verdict == FAILS), result[0].verdict)


@pytest.fixture(scope="module")
def conforming():
    return results_by_name(study_traces(CONFORMING_KINDS))


@pytest.mark.parametrize("name", NOT_APPLICABLE)
@pytest.mark.slow
def test_what_a_study_does_not_vary_is_left_open_and_why_is_said(conforming, name):
    assert conforming[name].verdict == NOT_CHECKED
    assert all(finding.why for finding in conforming[name].findings)


@pytest.mark.parametrize(
    "name", [each.name for each in EXPECTATIONS if each.name not in NOT_APPLICABLE]
)
def test_on_a_study_that_keeps_to_the_rules_every_expectation_holds(conforming, name):
    failing = [
        f"{f.subject}: {f.measured}" for f in conforming[name].with_verdict(FAILS)
    ]
    assert failing == []
    assert conforming[name].verdict == HOLDS


def test_every_algorithm_is_judged_by_its_time_and_its_traffic(conforming):
    timed = [*conforming["all-wait"].findings, *conforming[ASYNC_SLOWDOWN].findings]
    known = {kind for kind in CONFORMING_KINDS if keeps_step(kind) is not None}
    # a worker that abandons gradients has no baseline throughput to compare with
    known -= {kind for kind in known if "restarts" in ALGORITHMS[kind].traits}
    assert {f.subject.partition(",")[0] for f in timed} == known
    sent = conforming["traffic"].findings
    assert {f.subject.partition(",")[0] for f in sent} == set(CONFORMING_KINDS)
    assert all(finding.verdict == HOLDS for finding in sent)


def test_osgp_is_judged_as_one_that_keeps_step():
    assert keeps_step("osgp")
    assert keeps_step("sgp")
    assert not keeps_step("adpsgd")
    assert keeps_step("nothing known") is None


def test_what_our_acid_sends_more_than_the_papers_is_marked_and_explained():
    answer = results_by_name(study_traces(["acid"]))["traffic"]
    assert answer.verdict == FAILS
    for finding in answer.findings:
        assert finding.measured == pytest.approx(2.0)
        assert "momentum variable" in finding.why


# --- each expectation fails when violated


def stretch(trace, by):
    """Make the run `by` times slower without changing its steps."""
    trace.arrays["elapsed"] *= by


def scale(trace, name, by):
    trace.arrays[name] = trace.arrays[name] * by


def wait(trace, *, rank=slice(None), share=1.0):
    """Add a wait of `share` times the gradient time to every step."""
    trace.arrays["waiting"][rank] += share * synthetic.COMPUTE_SECONDS


def wait_for_wrong_rank(trace):
    """Make all ranks wait for rank 2, which is not slow."""
    trace.arrays["waited_for"] += 2.0


def separate_replicas(trace):
    trace.arrays["consensus_distance"][-1] = 0.1


def raise_staleness(trace):
    trace.arrays["staleness"][1:] += 10.0


def lose_weight(trace):
    trace.arrays["weight"][0] = 0.5


def make_weight_negative(trace):
    trace.arrays["weight"][2, 3] = -0.1


VIOLATIONS = [
    ("all-wait", "allreduce", lambda toy: stretch(toy, 2.0)),
    ("all-wait", "dpsgd", lambda toy: stretch(toy, 0.5)),
    ("all-wait", "osgp", lambda toy: stretch(toy, 2.0)),
    (ASYNC_SLOWDOWN, "adpsgd", lambda toy: stretch(toy, 1.5)),
    (ASYNC_SLOWDOWN, "asgd", lambda toy: stretch(toy, 1.5)),
    (ASYNC_SLOWDOWN, "swift", lambda toy: stretch(toy, 0.5)),
    ("share-of-work", "dasgd", lambda toy: scale(toy, "steps_done", [10] + [1] * 7)),
    ("first-to-target", "adpsgd", lambda toy: scale(toy, "moment_time", 20.0)),
    ("traffic", "allreduce", lambda toy: scale(toy, "bytes_out", 1.2)),
    ("traffic", "dasgd", lambda toy: scale(toy, "bytes_out", 1.2)),
    ("traffic", "osgp", lambda toy: scale(toy, "bytes_out", 2.0)),
    ("traffic", "adpsgd-waitfree", lambda toy: scale(toy, "exchanges", 3.0)),
    ("traffic", "ssgd", lambda toy: scale(toy, "bytes_out", 0.5)),
    ("servers", "asgd", lambda toy: scale(toy, "bytes_in", 0.5)),
    ("servers", "easgd", lambda toy: scale(toy, "bytes_out", 2.0)),
    ("nobody-waits", "adpsgd", wait),
    ("nobody-waits", "dasgd", wait),
    ("only-the-server", "asgd", wait),
    ("for-the-slow-one", "allreduce", lambda toy: wait(toy, rank=0, share=99.0)),
    ("for-the-slow-one", "sgp", lambda toy: wait(toy, rank=0, share=99.0)),
    ("for-the-slow-one", "ssgd", wait_for_wrong_rank),
    ("bounded", "osgp", lambda toy: scale(toy, "staleness", 2.0)),
    ("bounded", "odsgd", lambda toy: scale(toy, "staleness", 2.0)),
    ("bounded", "odsgd", lambda toy: scale(toy, "staleness", 0.0)),
    ("typical-staleness", "adpsgd", lambda toy: scale(toy, "staleness", 0.5)),
    ("typical-staleness", "asgd", raise_staleness),
    ("slow-is-stale", "adpsgd", lambda toy: scale(toy, "staleness", 0.1)),
    ("slow-is-stale", "asgd", lambda toy: scale(toy, "staleness", 0.1)),
    ("slow-is-stale", "dasgd", lambda toy: scale(toy, "staleness", 2.0)),
    ("others-are-not", "dasgd", raise_staleness),
    ("others-are-not", "adpsgd-overlapped", raise_staleness),
    ("older-models", "swift", lambda toy: scale(toy, "staleness", 0.01)),
    ("same-model", "dasgd", separate_replicas),
    ("same-model", "allreduce", separate_replicas),
    ("weights", "sgp", lose_weight),
    ("weights", "sgp", make_weight_negative),
    ("weights", "osgp", make_weight_negative),
]


@pytest.mark.parametrize(
    ("name", "kind", "violation"),
    VIOLATIONS,
    ids=[f"{n}-{k}" for n, k, _ in VIOLATIONS],
)
@pytest.mark.slow
def test_a_breach_of_the_rule_does_not_hold(name, kind, violation):
    traces = study_traces(dict.fromkeys(["allreduce", kind]))
    assert verdict_of(name, traces, subject=kind) == HOLDS
    violation(traces[kind, FACTOR])
    assert verdict_of(name, traces, subject=kind) == FAILS
    (answer,) = [a for key, a in results_by_name(traces).items() if key == name]
    assert all(finding.why for finding in answer.with_verdict(FAILS))


@pytest.mark.parametrize("name", [ASYNC_SLOWDOWN, "first-to-target"])
def test_from_one_run_no_time_is_said_to_be_too_long(name):
    traces = study_traces(["allreduce", "adpsgd"])
    assert results_by_name(traces, repeats=1)[name].verdict == HOLDS
    stretch(traces["adpsgd", FACTOR], 1.5)
    scale(traces["adpsgd", FACTOR], "moment_time", 20.0)
    result = results_by_name(traces, repeats=1)[name]
    assert result.verdict == INCONCLUSIVE
    assert INCONCLUSIVE in "\n".join(expectations.render_text([result], 100))
    assert results_by_name(traces)[name].verdict == FAILS


@pytest.mark.parametrize(
    ("beside", "after"),
    [
        ("dpsgd", "dpsgd-atc"),
        ("odsgd", "ssgd"),
        ("osgp", "sgp"),
        ("adpsgd-overlapped", "adpsgd"),
        ("localsgd", "allreduce"),
    ],
)
def test_an_exchange_beside_the_gradient_must_not_cost_more(beside, after):
    traces = study_traces([beside, after], factors=[1.0])
    assert verdict_of("overlap", traces) == HOLDS
    stretch(traces[beside, 1.0], 1.3)
    assert verdict_of("overlap", traces) == FAILS


def make_slowdown_random(trace):
    """Mark the run's slowdown as random rather than constant."""
    spec = SlowdownSpec(kind="transient", factor=FACTOR, probability=0.1)
    trace.trial = msgspec.structs.replace(trace.trial, slowdown=spec)


def test_random_delays_must_not_cost_more_than_where_all_wait():
    traces = study_traces(["allreduce", "dpsgd"])
    for kind in ("allreduce", "dpsgd"):
        make_slowdown_random(traces[kind, FACTOR])
    result = results_by_name(traces)
    assert result["jitter"].verdict == HOLDS
    assert "all-wait" not in result
    stretch(traces["dpsgd", FACTOR], 1.5)
    assert verdict_of("jitter", traces) == FAILS


def test_what_was_under_way_after_the_last_step_was_sent():
    """With an exchange every 8 steps, 5 end within 54 steps and a sixth afterwards."""
    traces = study_traces(["overlap-localsgd"], factors=[1.0])
    (trace,) = traces.values()
    trace.arrays["steps_done"][:] = 54
    trace.arrays["bytes_out"][:, 54:] = 0.0
    trace.arrays["bytes_out"][:, :54] = 5 / 54 * synthetic.MODEL_BYTES
    assert verdict_of("traffic", traces) == FAILS
    trace.arrays["drain_bytes_out"][:] = synthetic.MODEL_BYTES
    assert verdict_of("traffic", traces) == HOLDS


def test_sums_of_many_gradients_leave_more_unsent():
    """With K = 4, on average 1.5 more gradients of each other worker are missing."""
    traces = study_traces(["dasgd"], settings={"every": 4})
    for trace in traces.values():
        trace.arrays["bytes_out"] /= 4
    assert verdict_of("traffic", traces) == HOLDS
    traces["dasgd", 1.0].arrays["staleness"] += 1.5 * 7
    assert verdict_of("typical-staleness", traces) == HOLDS
    alone = study_traces(["dasgd"])
    alone["dasgd", 1.0].arrays["staleness"] += 1.5 * 7
    assert verdict_of("typical-staleness", alone) == FAILS


# --- undecidable expectations


def test_simulated_workers_that_keep_step_by_chance_show_no_staleness():
    traces = study_traces(["adpsgd"], factors=[1.0])
    trace = traces["adpsgd", 1.0]
    scale(trace, "staleness", 0.1)
    assert verdict_of("typical-staleness", traces) == FAILS
    trace.fabric = "virtual"
    assert verdict_of("typical-staleness", traces) == NOT_CHECKED


def test_without_a_slowdown_nothing_is_said_of_slow_workers():
    result = results_by_name(study_traces(CONFORMING_KINDS, factors=[1.0]))
    assert {"traffic", "nobody-waits", "weights", "same-model"} <= set(result)
    assert not {"all-wait", ASYNC_SLOWDOWN, "slow-is-stale"} & set(result)
    assert all(answer.verdict in (HOLDS, NOT_CHECKED) for answer in result.values())


@pytest.mark.parametrize("kind", ALGORITHMS)
@pytest.mark.slow
def test_a_study_of_one_algorithm_is_judged_as_far_as_it_goes(kind):
    for factors in ([1.0], [FACTOR], [1.0, FACTOR]):
        result = results_by_name(study_traces([kind], factors=factors))
        assert all(answer.findings for answer in result.values())


def test_a_study_of_one_rank_is_judged_without_a_division_by_zero():
    for kind in ALGORITHMS:
        trace = synthetic.make_trace(synthetic.make_trial(kind, ranks=1))
        results_by_name({(kind, 1.0): trace})


def test_runs_that_crashed_or_said_nothing_are_not_judged():
    traces = study_traces(["allreduce", "adpsgd", "sgp", "asgd"])
    for trace in traces.values():
        trace.status = "crashed"
        for name, values in trace.arrays.items():
            trace.arrays[name] = values if name == "serves" else values * float("nan")
    for answer in results_by_name(traces).values():
        assert answer.verdict == NOT_CHECKED, answer.expectation.name
        assert all(finding.why for finding in answer.findings)
    assert check_expectations([]) == []


def test_without_the_size_of_a_model_traffic_cannot_be_judged():
    traces = study_traces(["allreduce"])
    for trace in traces.values():
        trace.model_bytes = 0
    (answer,) = [
        a for a in results_by_name(traces).values() if a.expectation.name == "traffic"
    ]
    assert answer.verdict == NOT_CHECKED
    assert "run the trial again" in answer.findings[0].why


def test_where_nobody_reached_the_target_nobody_was_first():
    traces = study_traces(["allreduce", "adpsgd"])
    for trace in traces.values():
        trace.arrays["loss_of_mean"] += 9.0
    assert verdict_of("first-to-target", traces) == NOT_CHECKED


# --- presentation


@pytest.fixture(scope="module")
def expectations_report(tmp_path_factory):
    folder = tmp_path_factory.mktemp("results") / "papers"
    traces = study_traces(["allreduce", "adpsgd", "acid"])
    for trace in traces.values():
        trace.provenance = {**trace.provenance, "oversubscribed": True, "cores": 2}
    stretch(traces["adpsgd", FACTOR], 1.5)
    for trace in traces.values():
        synthetic.save(trace, folder)
    return folder, report.write_report(folder)


@pytest.mark.slow
def test_the_terminal_shows_what_does_not_hold_and_why(expectations_report):
    text = expectations_report[1].terminal(columns=150)
    after = text.split("Expected behavior from the papers")[1]
    assert "adpsgd, 10x on rank 0: 1." in after
    assert "8 ranks share 2 cores" in " ".join(after.split())
    assert "? not checked: slow-network" not in after  # it applies to no run
    assert max(map(len, after.splitlines())) <= 100


@pytest.mark.parametrize("name", ["report.md", "report.html"])
def test_the_written_reports_have_a_section_on_it(expectations_report, name):
    text = (expectations_report[0] / name).read_text()
    assert "Expected behavior from the papers" in text
    assert "stragglers slow an epoch by a factor of" in text
    assert "arXiv:1710.06952, slow-worker table" in text
    assert "momentum variable" in text


def test_the_json_has_every_finding_with_its_range(expectations_report):
    content = json.loads((expectations_report[0] / "summary.json").read_text())
    by_name = {each["name"]: each for each in content["studies"][0]["expectations"]}
    inconclusive = "cannot be told with so few runs"  # stable value that scripts parse
    assert by_name[ASYNC_SLOWDOWN]["verdict"] == inconclusive
    by_verdict = {each["verdict"]: each for each in by_name[ASYNC_SLOWDOWN]["findings"]}
    violation = by_verdict[inconclusive]
    assert violation["measured"] > violation["high"]
    assert by_verdict[HOLDS]["low"] <= by_verdict[HOLDS]["measured"]

"""Every expectation holds on a conforming study and fails when it is violated."""

from dataclasses import replace

import pytest

import dsgd_bench as db
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.aggregation import group_runs, summarize
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.analysis.expectations.checks import EXPECTATIONS, check_expectations
from dsgd_bench.analysis.expectations.findings import (
    FAILS,
    HOLDS,
    NOT_CHECKED,
    UNEXPECTED,
)
from dsgd_bench.analysis.expectations.timing import check_no_waiting
from tests.support.runs import synthetic, tuned_runs
from tests.support.runs.expectation_studies import (
    ASYNC_SLOWDOWN,
    FACTOR,
    results_by_name,
    scale,
    stretch,
    study_traces,
    verdict_of,
)

pytestmark = pytest.mark.usefixtures("few_figures_in_module")

CONFORMING_KINDS = [kind for kind, a in ALGORITHMS.items() if a.other_traffic is None]

NOT_APPLICABLE = ("jitter", "slow-network")
"""Expectations that apply only to other kinds of studies."""


@pytest.fixture(scope="module")
def conforming():
    return results_by_name(study_traces(CONFORMING_KINDS))


@pytest.mark.parametrize("name", NOT_APPLICABLE)
@pytest.mark.slow
def test_inapplicable_expectation_is_not_checked_and_gives_a_reason(conforming, name):
    assert conforming[name].verdict == NOT_CHECKED
    assert all(finding.why for finding in conforming[name].findings)


@pytest.mark.parametrize(
    "name", [each.name for each in EXPECTATIONS if each.name not in NOT_APPLICABLE]
)
def test_every_expectation_holds_on_a_conforming_study(conforming, name):
    failing = [
        f"{f.subject}: {f.measured}" for f in conforming[name].with_verdict(FAILS)
    ]
    assert failing == []
    assert conforming[name].verdict == HOLDS


def test_every_algorithm_has_timing_and_traffic_findings(conforming):
    timed = [*conforming["all-wait"].findings, *conforming[ASYNC_SLOWDOWN].findings]
    known = {x for x in CONFORMING_KINDS if ALGORITHMS[x].keeps_step is not None}
    # a worker that abandons gradients has no baseline throughput to compare with
    known -= {kind for kind in known if "restarts" in ALGORITHMS[kind].traits}
    assert {f.subject.partition(",")[0] for f in timed} == known
    sent = conforming["traffic"].findings
    assert {f.subject.partition(",")[0] for f in sent} == set(CONFORMING_KINDS)
    assert all(f.verdict == HOLDS or "its first period" in f.why for f in sent)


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
def test_only_the_violation_of_an_invariant_is_a_failure(name, kind, violation):
    traces = study_traces(dict.fromkeys(["allreduce", kind]))
    assert verdict_of(name, traces, subject=kind) == HOLDS
    violation(traces[kind, FACTOR])
    is_invariant = name in ("traffic", "servers", "bounded", "same-model", "weights")
    verdict = FAILS if is_invariant else UNEXPECTED
    assert verdict_of(name, traces, subject=kind) == verdict
    (answer,) = [a for key, a in results_by_name(traces).items() if key == name]
    assert all(finding.why for finding in answer.with_verdict(verdict))


def test_waiting_for_a_partners_large_message_fails_no_check():
    traces = study_traces(["adpsgd", "adpsgd-shared", "dasgd"], factors=[1.0])
    runs = []
    for trace in traces.values():
        wait(trace)
        trace.arrays["transfer"] += synthetic.COMPUTE_SECONDS
        runs.append(summarize(trace))
    findings = check_no_waiting(compare_configs(group_runs(runs)))
    verdicts = {x.subject.partition(",")[0]: x.verdict for x in findings}
    assert verdicts == {
        "adpsgd": NOT_CHECKED,
        "adpsgd-shared": NOT_CHECKED,
        "dasgd": FAILS,
    }


def test_straggler_expectations_need_a_slowdown():
    result = results_by_name(study_traces(CONFORMING_KINDS, factors=[1.0]))
    assert {"traffic", "nobody-waits", "weights", "same-model"} <= set(result)
    assert not {"all-wait", ASYNC_SLOWDOWN, "slow-is-stale"} & set(result)
    assert all(answer.verdict in (HOLDS, NOT_CHECKED) for answer in result.values())


@pytest.mark.parametrize("kind", ALGORITHMS)
@pytest.mark.slow
def test_single_algorithm_study_is_checked(kind):
    for factors in ([1.0], [FACTOR], [1.0, FACTOR]):
        result = results_by_name(study_traces([kind], factors=factors))
        assert all(answer.findings for answer in result.values())


def test_single_rank_study_does_not_divide_by_zero():
    for kind in ALGORITHMS:
        trace = synthetic.make_trace(synthetic.make_trial(kind, ranks=1))
        results_by_name({(kind, 1.0): trace})


def test_crashed_runs_are_not_checked():
    traces = study_traces(["allreduce", "adpsgd", "sgp", "asgd"])
    for trace in traces.values():
        trace.status = "crashed"
        for name, values in trace.arrays.items():
            trace.arrays[name] = values if name == "serves" else values * float("nan")
    for answer in results_by_name(traces).values():
        assert answer.verdict == NOT_CHECKED, answer.expectation.name
        assert all(finding.why for finding in answer.findings)
    assert check_expectations([]) == []


def test_baseline_with_other_tuned_settings_is_not_compared():
    answers = tuned_runs.straggler_study().answers
    (findings,) = [a.findings for a in answers if a.expectation.name == "all-wait"]
    assert [finding.verdict for finding in findings] == ["holds", "not tested"]
    assert "tuning chose" in findings[1].why


@pytest.mark.parametrize(
    ("stops", "verdict"), [(False, "unexpected"), (True, "not tested")]
)
def test_runs_that_stop_at_the_target_fail_no_steady_state_check(stops, verdict):
    key = {"measure.stop_at_target": stops}
    study = tuned_runs.study_of(
        replace(run, trial=replace(run.trial, factors=run.trial.factors | key))
        for factor in (1.0, 4.0)
        for run in tuned_runs.runs("allreduce", 1.0, lr=0.1, factor=factor, tuned=False)
    )
    (answer,) = [a for a in study.answers if a.expectation.name == "all-wait"]
    assert answer.verdict == verdict
    assert any("measure.stop_at_target" in note for note in study.notes) == stops


@pytest.mark.parametrize(
    ("kind", "settings"), [("odsgd", {"warmup": 10**6}), ("localsgd", {"every": 10**6})]
)
def test_nothing_holds_for_an_algorithm_that_never_acted(kind, settings):
    results = results_by_name(study_traces([kind], settings=settings))
    results.pop("servers", None)  # the servers also work during a warm-up
    assert results["all-wait"].verdict == NOT_CHECKED
    assert not [name for name, each in results.items() if each.with_verdict(HOLDS)]


@pytest.mark.slow
def test_dasgd_on_busy_links_and_alone(tmp_path):
    tables = db.read_study("servers-simulated", {"study.budget.seconds": 10}).tables
    study = {**tables, "algorithm": {"kind": "dasgd"}}
    results = db.simulate(study, ranks=[1, 9, 17], results=tmp_path, progress=False)
    answers = {a.expectation.name: a for a in results.report.studies[0].answers}
    alone, *busy = answers["typical-staleness"].findings
    assert alone.verdict == answers["same-model"].verdict == NOT_CHECKED
    assert [finding.verdict for finding in busy] == [HOLDS, HOLDS]
    assert all(finding.high < 1.75 * finding.measured for finding in busy)


@pytest.mark.slow
@pytest.mark.parametrize("lr", [1e-3, 1e-6])
def test_rounding_fails_no_check_of_equal_replicas(lr, tmp_path):
    study = {
        "study": {"ranks": 3, "budget": {"steps": 30}},
        "problem": {"kind": "mlp", "data": "digits", "hidden": [8]},
        "optimizer": {"kind": "adamw", "lr": lr},
        "algorithm": [{"kind": "dasgd"}, {"kind": "odsgd-colocated", "warmup": 2}],
        "compute": {"mode": "emulated", "seconds": 0.004},
    }
    results = db.simulate(study, results=tmp_path, progress=False)
    answers = {a.expectation.name: a for a in results.report.studies[0].answers}
    assert [each.verdict for each in answers["same-model"].findings] == [HOLDS, HOLDS]

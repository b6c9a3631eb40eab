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
LAWFUL = [kind for kind, a in ALGORITHMS.items() if a.other_traffic is None]
UNASKED = ("jitter", "slow-network")
"""Expectations that apply only to other kinds of studies."""

SETTINGS = {"odsgd": {"warmup": 0}}
FREE = "rates-add-up"


def toys(kinds, factors=(1.0, FACTOR), *, settings=None):
    """Return the traces of one study by (kind, factor)."""
    return {
        (kind, factor): synthetic.run(
            synthetic.trial(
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


def answers(traces, repeats=MIN_RUNS):
    """Return the answers by expectation name, using `repeats` runs of each trace."""
    once = [summarize(toy) for toy in traces.values()]
    rows = [
        replace(row, trial=replace(row.trial, repeat=repeat, seed=repeat))
        for row in once
        for repeat in range(repeats)
    ]
    return {
        answer.expectation.name: answer
        for answer in check_expectations(compare_configs(group_runs(rows)))
    }


def verdict(name, traces, *, subject=""):
    """Return the verdict on one expectation, or on its findings for `subject`."""
    answer = answers(traces)[name]
    if not subject:
        return answer.verdict
    found = [f for f in answer.findings if f.subject.startswith(subject)]
    return next((f.verdict for f in found if f.verdict == FAILS), found[0].verdict)


@pytest.fixture(scope="module")
def lawful():
    return answers(toys(LAWFUL))


@pytest.mark.parametrize("name", UNASKED)
@pytest.mark.slow
def test_what_a_study_does_not_vary_is_left_open_and_why_is_said(lawful, name):
    assert lawful[name].verdict == NOT_CHECKED
    assert all(finding.why for finding in lawful[name].findings)


@pytest.mark.parametrize(
    "name", [each.name for each in EXPECTATIONS if each.name not in UNASKED]
)
def test_on_a_study_that_keeps_to_the_rules_every_expectation_holds(lawful, name):
    failing = [f"{f.subject}: {f.measured}" for f in lawful[name].with_verdict(FAILS)]
    assert failing == []
    assert lawful[name].verdict == HOLDS


def test_every_algorithm_is_judged_by_its_time_and_its_traffic(lawful):
    timed = [*lawful["all-wait"].findings, *lawful[FREE].findings]
    known = {kind for kind in LAWFUL if keeps_step(kind) is not None}
    # a worker that abandons gradients has no baseline throughput to compare with
    known -= {kind for kind in known if "restarts" in ALGORITHMS[kind].traits}
    assert {f.subject.partition(",")[0] for f in timed} == known
    sent = lawful["traffic"].findings
    assert {f.subject.partition(",")[0] for f in sent} == set(LAWFUL)
    assert all(finding.verdict == HOLDS for finding in sent)


def test_osgp_is_judged_as_one_that_keeps_step():
    assert keeps_step("osgp")
    assert keeps_step("sgp")
    assert not keeps_step("adpsgd")
    assert keeps_step("nothing known") is None


def test_what_our_acid_sends_more_than_the_papers_is_marked_and_explained():
    answer = answers(toys(["acid"]))["traffic"]
    assert answer.verdict == FAILS
    for finding in answer.findings:
        assert finding.measured == pytest.approx(2.0)
        assert "momentum variable" in finding.why


# --- each expectation fails when violated


def stretch(toy, by):
    """Make the run `by` times slower without changing its steps."""
    toy.arrays["elapsed"] *= by


def scale(toy, name, by):
    toy.arrays[name] = toy.arrays[name] * by


def wait(toy, *, rank=slice(None), share=1.0):
    """Add a wait of `share` times the gradient time to every step."""
    toy.arrays["waiting"][rank] += share * synthetic.COMPUTE


def blame(toy):
    """Make all ranks wait for rank 2, which is not slow."""
    toy.arrays["waited_for"] += 2.0


def far(toy):
    toy.arrays["consensus_distance"][-1] = 0.1


def unsent(toy):
    toy.arrays["staleness"][1:] += 10.0


def lopsided(toy):
    toy.arrays["weight"][0] = 0.5


def negative(toy):
    toy.arrays["weight"][2, 3] = -0.1


BREACHES = [
    ("all-wait", "allreduce", lambda toy: stretch(toy, 2.0)),
    ("all-wait", "dpsgd", lambda toy: stretch(toy, 0.5)),
    ("all-wait", "osgp", lambda toy: stretch(toy, 2.0)),
    (FREE, "adpsgd", lambda toy: stretch(toy, 1.5)),
    (FREE, "asgd", lambda toy: stretch(toy, 1.5)),
    (FREE, "swift", lambda toy: stretch(toy, 0.5)),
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
    ("for-the-slow-one", "ssgd", blame),
    ("bounded", "osgp", lambda toy: scale(toy, "staleness", 2.0)),
    ("bounded", "odsgd", lambda toy: scale(toy, "staleness", 2.0)),
    ("bounded", "odsgd", lambda toy: scale(toy, "staleness", 0.0)),
    ("typical-staleness", "adpsgd", lambda toy: scale(toy, "staleness", 0.5)),
    ("typical-staleness", "asgd", unsent),
    ("slow-is-stale", "adpsgd", lambda toy: scale(toy, "staleness", 0.1)),
    ("slow-is-stale", "asgd", lambda toy: scale(toy, "staleness", 0.1)),
    ("slow-is-stale", "dasgd", lambda toy: scale(toy, "staleness", 2.0)),
    ("others-are-not", "dasgd", unsent),
    ("others-are-not", "adpsgd-overlapped", unsent),
    ("older-models", "swift", lambda toy: scale(toy, "staleness", 0.01)),
    ("same-model", "dasgd", far),
    ("same-model", "allreduce", far),
    ("weights", "sgp", lopsided),
    ("weights", "sgp", negative),
    ("weights", "osgp", negative),
]


@pytest.mark.parametrize(
    ("name", "kind", "breach"), BREACHES, ids=[f"{n}-{k}" for n, k, _ in BREACHES]
)
@pytest.mark.slow
def test_a_breach_of_the_rule_does_not_hold(name, kind, breach):
    traces = toys(dict.fromkeys(["allreduce", kind]))
    assert verdict(name, traces, subject=kind) == HOLDS
    breach(traces[kind, FACTOR])
    assert verdict(name, traces, subject=kind) == FAILS
    (answer,) = [a for key, a in answers(traces).items() if key == name]
    assert all(finding.why for finding in answer.with_verdict(FAILS))


@pytest.mark.parametrize("name", [FREE, "first-to-target"])
def test_from_one_run_no_time_is_said_to_be_too_long(name):
    traces = toys(["allreduce", "adpsgd"])
    assert answers(traces, repeats=1)[name].verdict == HOLDS
    stretch(traces["adpsgd", FACTOR], 1.5)
    scale(traces["adpsgd", FACTOR], "moment_time", 20.0)
    found = answers(traces, repeats=1)[name]
    assert found.verdict == INCONCLUSIVE
    assert INCONCLUSIVE in "\n".join(expectations.render_text([found], 100))
    assert answers(traces)[name].verdict == FAILS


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
    traces = toys([beside, after], factors=[1.0])
    assert verdict("overlap", traces) == HOLDS
    stretch(traces[beside, 1.0], 1.3)
    assert verdict("overlap", traces) == FAILS


def random(toy):
    """Mark the run's slowdown as random rather than constant."""
    spec = SlowdownSpec(kind="transient", factor=FACTOR, probability=0.1)
    toy.trial = msgspec.structs.replace(toy.trial, slowdown=spec)


def test_random_delays_must_not_cost_more_than_where_all_wait():
    traces = toys(["allreduce", "dpsgd"])
    for kind in ("allreduce", "dpsgd"):
        random(traces[kind, FACTOR])
    found = answers(traces)
    assert found["jitter"].verdict == HOLDS
    assert "all-wait" not in found
    stretch(traces["dpsgd", FACTOR], 1.5)
    assert verdict("jitter", traces) == FAILS


def test_what_was_under_way_after_the_last_step_was_sent():
    """With an exchange every 8 steps, 5 end within 54 steps and a sixth afterwards."""
    traces = toys(["overlap-localsgd"], factors=[1.0])
    (toy,) = traces.values()
    toy.arrays["steps_done"][:] = 54
    toy.arrays["bytes_out"][:, 54:] = 0.0
    toy.arrays["bytes_out"][:, :54] = 5 / 54 * synthetic.MESSAGE
    assert verdict("traffic", traces) == FAILS
    toy.arrays["drain_bytes_out"][:] = synthetic.MESSAGE
    assert verdict("traffic", traces) == HOLDS


def test_sums_of_many_gradients_leave_more_unsent():
    """With K = 4, on average 1.5 more gradients of each other worker are missing."""
    traces = toys(["dasgd"], settings={"every": 4})
    for toy in traces.values():
        toy.arrays["bytes_out"] /= 4
    assert verdict("traffic", traces) == HOLDS
    traces["dasgd", 1.0].arrays["staleness"] += 1.5 * 7
    assert verdict("typical-staleness", traces) == HOLDS
    alone = toys(["dasgd"])
    alone["dasgd", 1.0].arrays["staleness"] += 1.5 * 7
    assert verdict("typical-staleness", alone) == FAILS


# --- undecidable expectations


def test_simulated_workers_that_keep_step_by_chance_show_no_staleness():
    traces = toys(["adpsgd"], factors=[1.0])
    toy = traces["adpsgd", 1.0]
    scale(toy, "staleness", 0.1)
    assert verdict("typical-staleness", traces) == FAILS
    toy.fabric = "virtual"
    assert verdict("typical-staleness", traces) == NOT_CHECKED


def test_without_a_slowdown_nothing_is_said_of_slow_workers():
    found = answers(toys(LAWFUL, factors=[1.0]))
    assert {"traffic", "nobody-waits", "weights", "same-model"} <= set(found)
    assert not {"all-wait", FREE, "slow-is-stale"} & set(found)
    assert all(answer.verdict in (HOLDS, NOT_CHECKED) for answer in found.values())


@pytest.mark.parametrize("kind", ALGORITHMS)
@pytest.mark.slow
def test_a_study_of_one_algorithm_is_judged_as_far_as_it_goes(kind):
    for factors in ([1.0], [FACTOR], [1.0, FACTOR]):
        found = answers(toys([kind], factors=factors))
        assert all(answer.findings for answer in found.values())


def test_a_study_of_one_rank_is_judged_without_a_division_by_zero():
    for kind in ALGORITHMS:
        toy = synthetic.run(synthetic.trial(kind, ranks=1))
        answers({(kind, 1.0): toy})


def test_runs_that_crashed_or_said_nothing_are_not_judged():
    traces = toys(["allreduce", "adpsgd", "sgp", "asgd"])
    for toy in traces.values():
        toy.status = "crashed"
        for name, values in toy.arrays.items():
            toy.arrays[name] = values if name == "serves" else values * float("nan")
    for answer in answers(traces).values():
        assert answer.verdict == NOT_CHECKED, answer.expectation.name
        assert all(finding.why for finding in answer.findings)
    assert check_expectations([]) == []


def test_without_the_size_of_a_model_traffic_cannot_be_judged():
    traces = toys(["allreduce"])
    for toy in traces.values():
        toy.model_bytes = 0
    (answer,) = [a for a in answers(traces).values() if a.expectation.name == "traffic"]
    assert answer.verdict == NOT_CHECKED
    assert "run the trial again" in answer.findings[0].why


def test_where_nobody_reached_the_target_nobody_was_first():
    traces = toys(["allreduce", "adpsgd"])
    for toy in traces.values():
        toy.arrays["loss_of_mean"] += 9.0
    assert verdict("first-to-target", traces) == NOT_CHECKED


# --- presentation


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    folder = tmp_path_factory.mktemp("results") / "papers"
    traces = toys(["allreduce", "adpsgd", "acid"])
    for toy in traces.values():
        toy.provenance = {**toy.provenance, "oversubscribed": True, "cores": 2}
    stretch(traces["adpsgd", FACTOR], 1.5)
    for toy in traces.values():
        synthetic.save(toy, folder)
    return folder, report.write_report(folder)


@pytest.mark.slow
def test_the_terminal_shows_what_does_not_hold_and_why(written):
    text = written[1].terminal(columns=150)
    after = text.split("Expected behavior from the papers")[1]
    assert "adpsgd, 10x on rank 0: 1." in after
    assert "8 ranks share 2 cores" in " ".join(after.split())
    assert "? not checked: slow-network" not in after  # it applies to no run
    assert max(map(len, after.splitlines())) <= 100


@pytest.mark.parametrize("name", ["report.md", "report.html"])
def test_the_written_reports_have_a_section_on_it(written, name):
    text = (written[0] / name).read_text()
    assert "Expected behavior from the papers" in text
    assert "stragglers slow an epoch by a factor of" in text
    assert "arXiv:1710.06952, slow-worker table" in text
    assert "momentum variable" in text


def test_the_json_has_every_finding_with_its_range(written):
    content = json.loads((written[0] / "summary.json").read_text())
    told = {each["name"]: each for each in content["studies"][0]["expectations"]}
    inconclusive = "cannot be told with so few runs"  # stable value that scripts parse
    assert told[FREE]["verdict"] == inconclusive
    by_verdict = {each["verdict"]: each for each in told[FREE]["findings"]}
    breach = by_verdict[inconclusive]
    assert breach["measured"] > breach["high"]
    assert by_verdict[HOLDS]["low"] <= by_verdict[HOLDS]["measured"]

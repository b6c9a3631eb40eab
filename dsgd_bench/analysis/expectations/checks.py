"""Expected results from the literature, checked against a study's results table.

An expectation consists of a statement, its source, and a function that maps the
configurations to findings. Reports print the statements, so they use no symbols.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.expectations import staleness, timing, traffic
from dsgd_bench.analysis.expectations.findings import (
    FAILS,
    HOLDS,
    TIMES,
    TOLERANCE,
    UNEXPECTED,
    Expectation,
    ExpectationFinding,
    ExpectationResult,
    config_label,
    format_percent,
    not_checked,
)
from dsgd_bench.analysis.expectations.timing import (
    MAX_WAITING_FRACTION,
    MIN_DECISIVE_FACTOR,
    OVERLAP_TOLERANCE,
)
from dsgd_bench.analysis.labels import failure_settings
from dsgd_bench.analysis.mechanism import unfinished_phase
from dsgd_bench.analysis.metrics.run_record import TargetMetrics

UPDATE_RULE_SOURCE = "the algorithm's update rule"
ADPSGD_SOURCE = "arXiv:1710.06952, slow-worker table"
DASGD_SOURCE = "arXiv:2309.03754, set-staleness"
RETUNED_REASON = "tuning chose other algorithm settings than without slowdown"
STOPPED_REASON = "runs that stop at the target can be too short for this check"

EXPECTATIONS = (
    Expectation(
        "all-wait",
        "If workers wait for all others or for their neighbors, every step takes as"
        " long as the straggler's gradient, plus at most one exchange"
        f" (± {format_percent(TOLERANCE)}).",
        ADPSGD_SOURCE,
        f"{TIMES} slowdown",
        timing.check_synchronous_slowdown,
        uses_baseline=True,
        needs_steady_state=True,
    ),
    Expectation(
        "rates-add-up",
        "If no worker waits for another, an epoch loses only the throughput that the"
        f" stragglers lack (± {format_percent(TOLERANCE)}).",
        ADPSGD_SOURCE,
        f"{TIMES} slowdown",
        timing.check_asynchronous_slowdown,
        uses_baseline=True,
        needs_steady_state=True,
    ),
    Expectation(
        "share-of-work",
        "If no worker waits for another, each worker's number of steps is proportional"
        f" to its speed (± {format_percent(TOLERANCE)}).",
        UPDATE_RULE_SOURCE,
        f"{TIMES} steps",
        timing.check_step_ratio,
        uses_baseline=True,
        needs_steady_state=True,
    ),
    Expectation(
        "first-to-target",
        "An algorithm in which no worker waits for another reaches the target before"
        f" AllReduce-SGD if a straggler is at least {MIN_DECISIVE_FACTOR:g} times"
        " slower.",
        "arXiv:1710.06952, claims",
        f"{TIMES} time to target",
        timing.check_faster_to_target,
        ends_at_target=True,
    ),
    Expectation(
        "overlap",
        "Communicating during the gradient computation, or less often, is no slower"
        f" than communicating after each gradient"
        f" (+ {format_percent(OVERLAP_TOLERANCE)}).",
        "arXiv:1705.09056, 1811.10792, 2005.06728",
        f"{TIMES} time per epoch",
        timing.check_overlap,
        needs_steady_state=True,
    ),
    Expectation(
        "traffic",
        "A worker sends as many models per gradient as its algorithm declares (± one"
        " message, and the data in flight at the end).",
        UPDATE_RULE_SOURCE,
        "models per gradient",
        traffic.check_worker_traffic,
        is_invariant=True,
    ),
    Expectation(
        "servers",
        "The total traffic of the servers equals the workers' traffic: one model per"
        " worker and round in each direction.",
        UPDATE_RULE_SOURCE,
        "models per gradient",
        traffic.check_server_traffic,
        is_invariant=True,
    ),
    Expectation(
        "nobody-waits",
        "With no server and no synchronized steps, workers wait less than"
        f" {format_percent(MAX_WAITING_FRACTION)} of the time.",
        UPDATE_RULE_SOURCE,
        "% of the time",
        timing.check_no_waiting,
        needs_steady_state=True,
    ),
    Expectation(
        "only-the-server",
        "With an asynchronous server, a straggler does not make other workers wait"
        f" longer (+ {format_percent(MAX_WAITING_FRACTION)} of the time), and they wait"
        " only for the server.",
        UPDATE_RULE_SOURCE,
        "% of the time",
        timing.check_server_waiting,
        uses_baseline=True,
        needs_steady_state=True,
    ),
    Expectation(
        "for-the-slow-one",
        "If the workers stay in lockstep, they wait for the straggler, which waits less"
        " than any other worker.",
        UPDATE_RULE_SOURCE,
        "% of the time",
        timing.check_straggler_waiting,
        needs_steady_state=True,
    ),
    Expectation(
        "bounded",
        "OSGP mixes no message older than algorithm.tau steps; OD-SGD's gradients are"
        " exactly one version old after the warm-up.",
        "arXiv:1811.10792, 2005.06728",
        "staleness",
        staleness.check_staleness_bound,
        is_invariant=True,
    ),
    Expectation(
        "typical-staleness",
        "Gradients that are applied one at a time have a mean staleness equal to the"
        " number of other workers, with or without a straggler"
        f" (± {format_percent(TOLERANCE)}; more if DASGD sends sums of several"
        " gradients, and by the gradients in flight).",
        f"equal worker speeds; {DASGD_SOURCE}",
        "staleness",
        staleness.check_mean_staleness,
        needs_steady_state=True,
    ),
    Expectation(
        "slow-is-stale",
        "A straggler's gradients have a staleness of about its slowdown factor times"
        f" the number of other workers (± {format_percent(TOLERANCE)}).",
        f"{UPDATE_RULE_SOURCE}; {DASGD_SOURCE}",
        "staleness",
        staleness.check_straggler_staleness,
        uses_baseline=True,
        needs_steady_state=True,
    ),
    Expectation(
        "others-are-not",
        "With a straggler, the staleness of every fast worker is still at most the"
        f" number of other workers (+ {format_percent(TOLERANCE)}).",
        f"{UPDATE_RULE_SOURCE}; {DASGD_SOURCE}",
        "staleness",
        staleness.check_other_workers_staleness,
        needs_steady_state=True,
    ),
    Expectation(
        "older-models",
        "If workers average the latest models they have received, a straggler makes"
        " those models more stale.",
        "arXiv:2210.14026",
        "staleness",
        staleness.check_mixed_model_staleness,
        uses_baseline=True,
        needs_steady_state=True,
    ),
    Expectation(
        "same-model",
        "All replicas are equal up to rounding: always if all workers apply the same"
        " gradients, and for DASGD once all gradients have arrived.",
        "arXiv:2309.03754",
        "consensus distance",
        staleness.check_equal_replicas,
        is_invariant=True,
    ),
    Expectation(
        "weights",
        "Push-sum weights stay positive, and sum to the number of workers in"
        " synchronous algorithms.",
        "arXiv:1811.10792",
        "minimum weight",
        staleness.check_push_sum_weights,
        is_invariant=True,
    ),
    Expectation(
        "jitter",
        "Algorithms that wait only for neighbors, less often, or later tolerate random"
        f" delays at least as well as AllReduce-SGD"
        f" (+ {format_percent(OVERLAP_TOLERANCE)}).",
        "arXiv:1705.09056, 1811.10792",
        f"{TIMES} AllReduce-SGD's slowdown",
        timing.check_random_delays,
        uses_baseline=True,
        needs_steady_state=True,
    ),
    Expectation(
        "slow-network",
        "On a slow network, D-PSGD, SGP, OSGP and OD-SGD are faster than AllReduce-SGD,"
        " and DASGD is the slowest if it sends every gradient.",
        "arXiv:1705.09056, 1811.10792, 2005.06728",
        "",
        timing.check_slow_network,
    ),
)
"""All expectations, in report order."""


def check_expectations(summaries: Sequence[ConfigSummary]) -> list[ExpectationResult]:
    """Check every expectation that applies to the study.

    Expectations that yield no finding are omitted, which is the case for most of them
    if the study has no slowdown. None of them applies to runs with failures.
    """
    summaries = [
        summary
        for summary in summaries
        if not failure_settings(summary.group.first.trial.factors).is_active
    ]
    results = [
        ExpectationResult(expectation, tuple(_findings(expectation, summaries)))
        for expectation in EXPECTATIONS
    ]
    return [result for result in results if result.findings]


def _findings(
    expectation: Expectation, summaries: Sequence[ConfigSummary]
) -> Iterator[ExpectationFinding]:
    """Yield the findings; those whose assumptions do not apply are left unchecked."""
    by_label = {config_label(summary): summary for summary in summaries}
    for finding in expectation.check(summaries):
        summary = by_label.get(finding.subject)
        if summary and expectation.uses_baseline and _is_retuned(summary):
            yield not_checked(summary, RETUNED_REASON)
        elif (
            summary
            and expectation.needs_steady_state
            and finding.verdict == FAILS
            and _stops_early(summary)
        ):
            yield not_checked(summary, STOPPED_REASON)
        elif (
            summary
            and finding.verdict == HOLDS
            and (reason := _why_vacuous(expectation, summary))
        ):
            yield not_checked(summary, reason)
        elif finding.verdict == FAILS and not expectation.is_invariant:
            yield replace(finding, verdict=UNEXPECTED)
        else:
            yield finding


def _why_vacuous(expectation: Expectation, summary: ConfigSummary) -> str:
    """Return why a configuration gives a check nothing to test, or ``""``."""
    runs = summary.group.runs
    if runs[0].trial.participants == 1:
        return "a single worker does not communicate"
    if not expectation.ends_at_target:
        runs = tuple(replace(run, target=TargetMetrics()) for run in runs)
    phase, *others = map(unfinished_phase, runs)
    return f"the algorithm was still in {phase.name}" if phase and all(others) else ""


def _is_retuned(summary: ConfigSummary) -> bool:
    """Return whether the baseline has other algorithm settings."""
    baseline = summary.baseline or summary.group
    return baseline.first.trial.settings != summary.group.first.trial.settings


def _stops_early(summary: ConfigSummary) -> bool:
    """Return whether a run of the configuration or its baseline ended at the target."""
    baseline = summary.baseline or summary.group
    return any(run.stopped_at_target for run in (*summary.group.runs, *baseline.runs))

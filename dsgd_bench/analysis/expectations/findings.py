"""Records and helpers for expectations: measured value, expected range and verdict."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.stats.medians import Estimate, median

HOLDS, FAILS = "holds", "does not hold"
INCONCLUSIVE = "inconclusive (too few runs)"
NOT_CHECKED = "not tested"
UNEXPECTED = "unexpected"
"""The verdicts of a finding, as they are displayed. `UNEXPECTED` replaces `FAILS`
unless the statement is an invariant."""
NOT_MEASURED = "no run recorded this metric"
TIMES = "\N{MULTIPLICATION SIGN}"
TOLERANCE = 0.25
"""Relative tolerance of times and staleness, which allows for shared cores, short runs
and variable step times."""


@dataclass(frozen=True)
class ExpectationFinding:
    """Result of checking one expectation on one configuration.

    Attributes
    ----------
    subject : str
        Label of the configuration; empty if the finding concerns the whole study.
    measured : float or None
        Measured value, in the unit of the expectation.
    low, high : float or None
        Expected range, including the tolerance; None for an unbounded side.
    verdict : str
        `HOLDS`, `FAILS`, `UNEXPECTED`, `INCONCLUSIVE` or `NOT_CHECKED`.
    why : str
        Explanation of the verdict; empty if the numbers need none.
    """

    subject: str
    measured: float | None
    low: float | None
    high: float | None
    verdict: str
    why: str = ""


@dataclass(frozen=True)
class Expectation:
    """A result predicted by a paper or implied by an algorithm's update rule.

    Attributes
    ----------
    name, sentence : str
        Short identifier, and the statement that must hold, including its tolerance.
    source : str
        Citation, or the rule from which the statement follows.
    unit : str
        Unit of the measured value and the expected range.
    check : callable
        Maps a study's configurations to findings. It yields none if the expectation
        applies to no algorithm of the study.
    uses_baseline : bool
        Whether the check assumes that the run without slowdown has the same settings.
    needs_steady_state : bool
        Whether the statement holds only for averages over many steps.
    ends_at_target : bool
        Whether the statement is only about the steps before the target.
    is_invariant : bool
        Whether a correct implementation satisfies it on any machine and problem. Only
        then is a deviation a failure; otherwise it is a result of the study.
    """

    name: str
    sentence: str
    source: str
    unit: str
    check: Callable[[Sequence[ConfigSummary]], Iterable[ExpectationFinding]]
    uses_baseline: bool = False
    needs_steady_state: bool = False
    ends_at_target: bool = False
    is_invariant: bool = False


@dataclass(frozen=True)
class ExpectationResult:
    """All findings of one expectation in one study."""

    expectation: Expectation
    findings: tuple[ExpectationFinding, ...]

    def with_verdict(self, verdict: str) -> list[ExpectationFinding]:
        """Return the findings with the given verdict."""
        return [finding for finding in self.findings if finding.verdict == verdict]

    @property
    def verdict(self) -> str:
        """The most severe verdict: one failure outweighs any number of passes."""
        verdicts = {finding.verdict for finding in self.findings}
        return next(
            verdict
            for verdict in (FAILS, UNEXPECTED, INCONCLUSIVE, HOLDS, NOT_CHECKED)
            if verdict in verdicts
        )


def check_range(
    summary: ConfigSummary,
    measured: float | Estimate | None,
    *,
    low: float | None = None,
    high: float | None = None,
    why: str = "",
) -> ExpectationFinding:
    """Check that `measured` is in [low, high]; None gives `NOT_CHECKED`.

    An `Estimate` fails only if its entire confidence interval is outside the range;
    otherwise, if its value is outside, the verdict is `INCONCLUSIVE`.
    `why` explains a value outside the range and defaults to
    `describe_run_conditions(summary)`.
    """
    if measured is None:
        return not_checked(summary, NOT_MEASURED)
    value = measured.value if isinstance(measured, Estimate) else measured
    if _intervals_overlap(value, value, low, high):
        return ExpectationFinding(config_label(summary), value, low, high, HOLDS)
    verdict = FAILS
    if isinstance(measured, Estimate) and (
        measured.confidence is None
        or _intervals_overlap(measured.low, measured.high, low, high)
    ):
        verdict = INCONCLUSIVE
    return ExpectationFinding(
        config_label(summary),
        value,
        low,
        high,
        verdict,
        why or describe_run_conditions(summary),
    )


def _intervals_overlap(
    start: float, end: float, low: float | None, high: float | None
) -> bool:
    """Return whether the intervals [least, most] and [low, high] overlap."""
    return (low is None or end >= low) and (high is None or start <= high)


def not_checked(summary: ConfigSummary | None, why: str) -> ExpectationFinding:
    """Return an undecidable finding with the given reason."""
    return ExpectationFinding(
        config_label(summary) if summary else "", None, None, None, NOT_CHECKED, why
    )


def mark_failed(finding: ExpectationFinding, why: str) -> ExpectationFinding:
    """Return a copy of the finding, marked as failed for the given reason."""
    return replace(finding, verdict=FAILS, why=why)


def config_label(summary: ConfigSummary) -> str:
    """Return the label of a configuration: its case, algorithm and slowdown."""
    slowdown = summary.group.first.trial.slowdown
    parts = [summary.case, summary.algorithm, slowdown if slowdown != "none" else ""]
    return ", ".join(part for part in parts if part)


def facts_of(summary: ConfigSummary) -> Algorithm | None:
    """Return the facts of a configuration's algorithm; None if they are unknown."""
    return summary.group.first.trial.facts


def straggler_configs(
    summaries: Sequence[ConfigSummary],
) -> Iterator[tuple[ConfigSummary, RunGroup, float]]:
    """Yield (summary, baseline, factor) wherever only some workers are slow."""
    for summary in summaries:
        run = summary.group.first
        has_stragglers = 0 < run.trial.slow_ranks < run.trial.workers
        if (
            has_stragglers
            and summary.baseline
            and run.trial.slow_factor
            and run.trial.slow_factor > 1.0
        ):
            yield summary, summary.baseline, run.trial.slow_factor


def step_time_range(baseline: RunGroup, factor: float) -> tuple[float, float]:
    """Return the range of a straggler's step time relative to a normal step.

    Only the gradient computation is slowed. The rest of a step either takes the same
    time or overlaps with the gradient, so the range is ``1 + (s - 1) c`` to s. Here s
    is `factor`, and c is the fraction of time that `baseline` spends computing.
    """
    compute_fraction = baseline.shares.get("compute", 1.0)
    return 1.0 + (factor - 1.0) * compute_fraction, factor


PerRankMetric = Callable[[RunMetrics], Sequence[float]]
"""Accessor for a per-worker metric: ``lambda run: run.staleness.per_rank``."""


def per_rank_medians(group: RunGroup, metric: PerRankMetric) -> list[float]:
    """Return each worker's median of a per-worker metric over the runs."""
    runs = [values for run in group.runs if (values := metric(run))]
    return (
        [median(rank_values) for rank_values in zip(*runs, strict=True)] if runs else []
    )


def split_by_straggler(
    summary: ConfigSummary, metric: PerRankMetric
) -> tuple[list[float], list[float]]:
    """Return a per-worker metric for the stragglers and for the other workers."""
    values = per_rank_medians(summary.group, metric)
    slow = set(summary.group.first.trial.slow)
    return (
        [value for rank, value in enumerate(values) if rank in slow],
        [value for rank, value in enumerate(values) if rank not in slow],
    )


def mean(values: Sequence[float]) -> float | None:
    """Return the mean, or None for an empty sequence."""
    return sum(values) / len(values) if values else None


def describe_run_conditions(summary: ConfigSummary) -> str:
    """Describe the time breakdown with and without slowdown, and the step counts."""
    parts = [f"{_format_time_fractions(summary.group)} of the time"]
    if summary.baseline and summary.baseline is not summary.group:
        parts.append(f"without slowdown {_format_time_fractions(summary.baseline)}")
    run = summary.group.first
    if run.origin.oversubscribed:
        cores = run.origin.cores or "fewer"
        parts.append(f"{run.trial.ranks} ranks share {cores} cores")
    steps = [count for run in summary.group.runs for count in run.times.steps_per_rank]
    if steps:
        fewest, most = min(steps), max(steps)
        step_range = f"{fewest} to {most}" if fewest < most else f"{most}"
        parts.append(f"{step_range} steps per worker")
    return "; ".join(parts)


def _format_time_fractions(group: RunGroup) -> str:
    shown = ("compute", "waiting", "transfer", "update")
    shares = group.shares
    return ", ".join(
        f"{span} {format_percent(shares.get(span, 0.0))}" for span in shown
    )


def format_percent(fraction: float) -> str:
    """Format a fraction as a percentage with a no-break space: "25 %"."""
    return f"{100 * fraction:.0f}\N{NO-BREAK SPACE}%"

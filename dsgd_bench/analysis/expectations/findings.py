"""Records and helpers for expectations: measured value, expected range and verdict."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.analysis.comparison import Line
from dsgd_bench.analysis.metrics.run_record import Row
from dsgd_bench.analysis.stats.medians import Estimate, median
from dsgd_bench.analysis.summary import Group

HOLDS, FAILS = "holds", "does not hold"
FEW = "inconclusive (too few runs)"
OPEN = "not checked"
"""The four verdicts of a finding, as they are displayed."""
NOT_MEASURED = "no run recorded this metric"
TIMES = "\N{MULTIPLICATION SIGN}"
TOLERANCE = 0.25
"""Relative tolerance of times and staleness, which allows for shared cores, short runs
and variable step times."""


@dataclass(frozen=True)
class Finding:
    """Result of checking one expectation on one line of the table.

    Attributes
    ----------
    subject : str
        Name of the line; empty if the finding concerns the whole study.
    measured : float or None
        Measured value, in the unit of the expectation.
    low, high : float or None
        Expected range, including the tolerance; None for an unbounded side.
    verdict : str
        `HOLDS`, `FAILS`, `FEW` or `OPEN`.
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
        Maps the lines of a study to findings. It yields none if the expectation
        applies to no algorithm of the study.
    """

    name: str
    sentence: str
    source: str
    unit: str
    check: Callable[[Sequence[Line]], Iterable[Finding]]


@dataclass(frozen=True)
class Answer:
    """All findings of one expectation in one study."""

    expectation: Expectation
    findings: tuple[Finding, ...]

    def having(self, verdict: str) -> list[Finding]:
        """Return the findings with the given verdict."""
        return [finding for finding in self.findings if finding.verdict == verdict]

    @property
    def verdict(self) -> str:
        """The most severe verdict: one failure outweighs any number of passes."""
        found = {finding.verdict for finding in self.findings}
        return next(each for each in (FAILS, FEW, HOLDS, OPEN) if each in found)


def judged(
    line: Line,
    measured: float | Estimate | None,
    *,
    low: float | None = None,
    high: float | None = None,
    why: str = "",
) -> Finding:
    """Check that `measured` is in [low, high]; the verdict is `OPEN` if it is None.

    An `Estimate` fails only if its entire confidence interval is outside the range;
    otherwise, if its value is outside, the verdict is `FEW`.
    `why` explains a value outside the range and defaults to `circumstances(line)`.
    """
    if measured is None:
        return unknown(line, NOT_MEASURED)
    value = measured.value if isinstance(measured, Estimate) else measured
    if _inside(value, value, low, high):
        return Finding(name(line), value, low, high, HOLDS)
    verdict = FAILS
    if isinstance(measured, Estimate) and (
        measured.confidence is None or _inside(measured.low, measured.high, low, high)
    ):
        verdict = FEW
    return Finding(name(line), value, low, high, verdict, why or circumstances(line))


def _inside(least: float, most: float, low: float | None, high: float | None) -> bool:
    """Return whether the intervals [least, most] and [low, high] overlap."""
    return (low is None or most >= low) and (high is None or least <= high)


def unknown(line: Line | None, why: str) -> Finding:
    """Return an undecidable finding with the given reason."""
    return Finding(name(line) if line else "", None, None, None, OPEN, why)


def failed(finding: Finding, why: str) -> Finding:
    """Return a copy of the finding, marked as failed for the given reason."""
    return replace(finding, verdict=FAILS, why=why)


def name(line: Line) -> str:
    """Return the label of a line: its case, algorithm and slowdown."""
    slowdown = line.group.first.trial.slowdown
    words = [line.case, line.algorithm, slowdown if slowdown != "none" else ""]
    return ", ".join(word for word in words if word)


def entry(line: Line) -> Algorithm | None:
    """Return the facts of the line's algorithm; None if they are unknown."""
    return line.group.first.trial.facts


def slowed(lines: Sequence[Line]) -> Iterator[tuple[Line, Group, float]]:
    """Yield (line, baseline, factor) for lines in which only some workers are slow."""
    for line in lines:
        row = line.group.first
        some = 0 < row.trial.slow_ranks < row.trial.workers
        if (
            some
            and line.baseline
            and row.trial.slow_factor
            and row.trial.slow_factor > 1.0
        ):
            yield line, line.baseline, row.trial.slow_factor


def slower(baseline: Group, factor: float) -> tuple[float, float]:
    """Return the range of a straggler's step time relative to a normal step.

    Only the gradient computation is slowed. The rest of a step either takes the same
    time or overlaps with the gradient, so the range is ``1 + (s - 1) c`` to s. Here s
    is `factor`, and c is the fraction of time that `baseline` spends computing.
    """
    computing = baseline.shares.get("compute", 1.0)
    return 1.0 + (factor - 1.0) * computing, factor


PerRank = Callable[[Row], Sequence[float]]
"""Accessor for a per-worker metric: ``lambda row: row.staleness.per_rank``."""


def per_rank(group: Group, of: PerRank) -> list[float]:
    """Return each worker's median of a per-worker metric over the runs."""
    runs = [values for row in group.rows if (values := of(row))]
    return [median(each) for each in zip(*runs, strict=True)] if runs else []


def split(line: Line, of: PerRank) -> tuple[list[float], list[float]]:
    """Return a per-worker metric for the stragglers and for the other workers."""
    values = per_rank(line.group, of)
    slow = set(line.group.first.trial.slow)
    return (
        [value for rank, value in enumerate(values) if rank in slow],
        [value for rank, value in enumerate(values) if rank not in slow],
    )


def mean(values: Sequence[float]) -> float | None:
    """Return the mean, or None for an empty sequence."""
    return sum(values) / len(values) if values else None


def circumstances(line: Line) -> str:
    """Describe the time breakdown of a line and its baseline, and the step counts."""
    words = [f"{_shares(line.group)} of the time"]
    if line.baseline and line.baseline is not line.group:
        words.append(f"without slowdown {_shares(line.baseline)}")
    row = line.group.first
    if row.origin.oversubscribed:
        cores = row.origin.cores or "fewer"
        words.append(f"{row.trial.ranks} ranks share {cores} cores")
    steps = [count for row in line.group.rows for count in row.times.steps_per_rank]
    if steps:
        fewest, most = min(steps), max(steps)
        counted = f"{fewest} to {most}" if fewest < most else f"{most}"
        words.append(f"{counted} steps per worker")
    return "; ".join(words)


def _shares(group: Group) -> str:
    shown = ("compute", "waiting", "transfer", "update")
    shares = group.shares
    return ", ".join(f"{span} {percent(shares.get(span, 0.0))}" for span in shown)


def percent(share: float) -> str:
    """Format a fraction as a percentage with a no-break space: "25 %"."""
    return f"{100 * share:.0f}\N{NO-BREAK SPACE}%"

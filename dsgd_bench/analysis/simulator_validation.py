"""Validation of the simulator against measured runs.

A *pair* is one configuration of a study that was both measured and simulated. All
settings are equal except the network, which only simulated trials specify, and the
compute settings if the gradient times are resampled from a real run.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from dsgd_bench.analysis import labels, legacy_runs
from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.stats.medians import median, ratio_of_medians

RESAMPLED = "resampled"

UPDATE_KEY = "compute.update"
"""A setting whose default depends on the network, so that a pair may differ in it."""


@dataclass(frozen=True)
class ValidationPair:
    """One configuration, both measured and simulated."""

    measured: ConfigSummary
    simulated: ConfigSummary

    @property
    def case(self) -> str:
        """Label of the other settings that vary, which may include the network."""
        return self.simulated.case

    @property
    def error(self) -> float | None:
        """Relative error of the median time per epoch: simulated / measured - 1."""
        epochs = (
            summary.group.values(lambda run: run.times.per_epoch)
            for summary in (self.simulated, self.measured)
        )
        ratio = ratio_of_medians(*epochs)
        return ratio.value - 1.0 if ratio else None

    @property
    def distance(self) -> float | None:
        """Kolmogorov-Smirnov distance of the staleness; None without staleness.

        This is the largest difference, in [0, 1], between the two empirical CDFs, each
        pooled over all runs.
        """
        values, measured_cdf, simulated_cdf = staleness_cdfs(
            self.measured.group, self.simulated.group
        )
        return (
            float(np.abs(measured_cdf - simulated_cdf).max()) if values.size else None
        )


@dataclass(frozen=True)
class ValidationErrors:
    """Summary of the relative errors in time per epoch over several pairs.

    Attributes
    ----------
    median, worst : float
        Median and maximum of the absolute values of the errors.
    count : int
        Number of pairs that have an error value.
    """

    median: float
    worst: float
    pair: ValidationPair
    count: int


def match_pairs(
    summaries: Iterable[tuple[Path, ConfigSummary]],
) -> list[ValidationPair]:
    """Match simulated configurations with measured ones, in simulated order.

    Parameters
    ----------
    summaries : iterable of (Path, ConfigSummary)
        Study folder and summary of each configuration. Only configurations from the
        same folder are matched.
    """
    measured_by_key: dict[object, list[ConfigSummary]] = {}
    simulated: list[tuple[Path, ConfigSummary]] = []
    for folder, summary in summaries:
        if summary.group.first.fabric == "virtual":
            simulated.append((folder, summary))
        else:
            for ignore_compute in (False, True):
                key = (folder, *_match_key(summary, ignore_compute=ignore_compute))
                measured_by_key.setdefault(key, []).append(summary)
    matched = []
    for folder, summary in simulated:
        resampled = summary.group.first.trial.factors.get("compute.mode") == RESAMPLED
        measured = measured_by_key.get(
            (folder, *_match_key(summary, ignore_compute=resampled)), []
        )
        if len(measured) > 1:  # possibly one configuration under both definitions
            legacy = legacy_runs.has_legacy(summary.group.runs)
            measured = [
                candidate
                for candidate in measured
                if legacy_runs.has_legacy(candidate.group.runs) == legacy
            ]
        if len(measured) > 1:  # or under both rules for the updates
            rule = _read_update_rule(summary)
            measured = [each for each in measured if _read_update_rule(each) == rule]
        if len(measured) == 1:  # otherwise the match is missing or ambiguous
            matched.append(ValidationPair(measured[0], summary))
    return matched


def summarize_errors(matched: Sequence[ValidationPair]) -> ValidationErrors | None:
    """Summarize the errors of the pairs; None if no pair has times per epoch."""
    magnitudes = [(abs(pair.error), pair) for pair in matched if pair.error is not None]
    if not magnitudes:
        return None
    worst, pair = max(magnitudes, key=lambda item: item[0])
    return ValidationErrors(
        median([magnitude for magnitude, _ in magnitudes]), worst, pair, len(magnitudes)
    )


def staleness_cdfs(
    first: RunGroup, second: RunGroup
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return the empirical staleness CDFs of two groups.

    Returns
    -------
    values : array, shape (v,)
        Sorted staleness values that occur in either group; empty if a group has none.
    first, second : array, shape (v,)
        The CDF of each group at `values`.
    """
    counts = [_staleness_counts(group) for group in (first, second)]
    if not all(counts):
        return np.empty(0), np.empty(0), np.empty(0)
    values = sorted(set().union(*counts))
    sums = [np.cumsum([count[value] for value in values]) for count in counts]
    return np.array(values), sums[0] / sums[0][-1], sums[1] / sums[1][-1]


def _staleness_counts(group: RunGroup) -> Counter[int]:
    total: Counter[int] = Counter()
    for run in group.runs:
        total.update(dict(run.staleness.counts))
    return total


def _read_update_rule(summary: ConfigSummary) -> object:
    return summary.group.first.trial.factors.get(UPDATE_KEY)


def _match_key(summary: ConfigSummary, *, ignore_compute: bool) -> tuple[object, ...]:
    """Return the settings on which a measurement and its simulation must agree.

    If `ignore_compute` is true, the compute settings may differ as well as the network.
    """
    ignored = ("network", "links", labels.PLACEMENT_KEY, *["compute"] * ignore_compute)
    factors = summary.group.first.trial.factors.items()
    # times per epoch and staleness do not depend on the definition of time to target
    kept = sorted(
        (name, value)
        for name, value in factors
        if name.partition(".")[0] not in ignored
        and name not in (legacy_runs.DEFINITION_KEY, UPDATE_KEY)
    )
    return ignore_compute, *kept

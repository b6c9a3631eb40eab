"""The measured value of a claim, and the rule that compares it with the paper's."""

import math
import statistics
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from typing import Literal, NamedTuple

from dsgd_bench.analysis.claims import rates
from dsgd_bench.analysis.claims.catalog import Claim, Quantity
from dsgd_bench.analysis.claims.observations import (
    ConvergenceRun,
    Labels,
    Observation,
    select,
    with_changes,
)
from dsgd_bench.analysis.expectations.findings import NOT_CHECKED
from dsgd_bench.analysis.stats.medians import CONFIDENCE, Estimate
from dsgd_bench.analysis.stats.speedup_interval import t_quantile

REPRODUCED, PARTLY, NOT_REPRODUCED = "reproduced", "partly", "not reproduced"

NOT_JUDGED = "not judged"
"""The verdict of a row that is shown beside the paper's claims, and does not count."""

MIN_STEPS = 1000
"""Shortest training that decides a claim about convergence."""

MIN_SHOWN_STEPS = 100
"""Shortest training whose value is shown at all."""

MIN_SEEDS = 3
"""Fewest seeds that give a confidence interval."""

MAX_BASELINE_DRIFT_POINTS = 0.5
"""Largest change of a baseline's accuracy from that with the fewest workers."""

FRACTION_NAMES = {20: "a fifth", 25: "a quarter", 33: "a third"}
"""The words for some percentages in the reasons of verdicts."""

Rate = Callable[[ConvergenceRun, ConvergenceRun], float]
"""A function of the module `rates`."""


@dataclass(frozen=True)
class Outcome:
    """A claim's values against both baselines, its verdict, and the reason for it."""

    claim: Claim
    verdict: str
    reason: str
    value: Estimate | None = None
    against_strongest: Estimate | None = None
    averagings: float | None = None


def estimate_mean(values: Sequence[float]) -> Estimate | None:
    """Return the mean with Student's interval, or with the range of too few values."""
    if not values:
        return None
    mean, count = statistics.fmean(values), len(values)
    if count < MIN_SEEDS or math.isclose(min(values), max(values)):
        return Estimate(mean, min(values), max(values), count, None)
    margin = t_quantile(count - 1) * statistics.stdev(values) / math.sqrt(count)
    return Estimate(mean, mean - margin, mean + margin, count, CONFIDENCE)


def time_ratio(own: Observation, other: Observation) -> Estimate | None:
    """Return the geometric mean of the paired ratios of the times per epoch."""
    seeds = own.epoch.keys() & other.epoch.keys()
    log = estimate_mean([math.log(own.epoch[s] / other.epoch[s]) for s in seeds])
    if log is None:
        return None
    value, low, high = map(math.exp, (log.value, log.low, log.high))
    return replace(log, value=value, low=low, high=high)


def _accuracy_gain(own: Observation, other: Observation) -> Estimate | None:
    seeds = own.accuracy.keys() & other.accuracy.keys()
    return estimate_mean([own.accuracy[s] - other.accuracy[s] for s in seeds])


def _estimate_rate(rate: Rate, own: Observation, other: Observation) -> Estimate | None:
    seeds = own.convergence.keys() & other.convergence.keys()
    values = [rate(own.convergence[seed], other.convergence[seed]) for seed in seeds]
    return estimate_mean(values) if all(map(math.isfinite, values)) else None


class Rule(NamedTuple):
    """A quantity's measurement, and its two ranges as functions of the paper's value.

    A value in the `close` range reproduces a claim, and one in the `wide` range does
    so partly. `neutral` is the value at which an algorithm equals its baseline, and
    `better` is the side on which both ranges are open if the paper gives only a bound.
    """

    measure: Callable[[Observation, Observation], Estimate | None]
    close: Callable[[float], tuple[float, float]]
    wide: Callable[[float], tuple[float, float]]
    neutral: float | None = None
    better: Literal["higher", "lower"] | None = None


def _within_factor(factor: float) -> Callable[[float], tuple[float, float]]:
    return lambda p: (p / factor, p * factor)


def _exponent_rule(rate: Rate) -> Rule:
    """Return the rule for an upper bound on an exponent."""
    return Rule(
        partial(_estimate_rate, rate),
        lambda p: (-inf, p + 0.1),
        lambda p: (-inf, p + 0.25),
    )


RULES: dict[Quantity, Rule] = {
    "speedup": Rule(
        lambda own, other: time_ratio(other, own),
        _within_factor(4 / 3),
        lambda p: (1, inf) if p >= 1 else (0, 1),
        neutral=1,
        better="higher",
    ),
    "slowdown": Rule(
        time_ratio, _within_factor(1.25), _within_factor(1.5), neutral=1, better="lower"
    ),
    "accuracy": Rule(
        _accuracy_gain,
        lambda p: (p - 0.5, p + 0.5),
        lambda p: (p - 1, p + 1),
        neutral=0,
        better="higher",
    ),
    "mean staleness exponent": _exponent_rule(rates.mean_staleness_exponent),
    "max staleness exponent": _exponent_rule(rates.max_staleness_exponent),
    "target exponent": _exponent_rule(rates.target_exponent),
    "noise term": Rule(
        partial(_estimate_rate, rates.noise_term_ratio),
        _within_factor(1.25),
        _within_factor(1.5),
        better="lower",
    ),
}


def decide(claim: Claim, observations: Sequence[Observation]) -> Outcome:
    """Measure a claim; it is not tested unless it selects one result on each side."""
    outcome = _test(claim, observations)
    if claim.unjudged and outcome.value:
        return replace(outcome, verdict=NOT_JUDGED, reason=claim.unjudged)
    if claim.unjudged:
        reason = f"{claim.unjudged}; {outcome.reason}"
        return replace(outcome, verdict=NOT_JUDGED, reason=reason)
    return outcome


def _test(claim: Claim, observations: Sequence[Observation]) -> Outcome:
    own = select(observations, claim.of)

    def measure(changes: Labels) -> Estimate | None:
        other = select(observations, with_changes(claim.of, changes))
        if len(own) != 1 or len(other) != 1:
            return None
        return RULES[claim.quantity].measure(own[0], other[0])

    value = measure(claim.against)
    trained = [] if claim.is_about_time else own
    steps = trained[0].updates or trained[0].steps if trained else None
    if steps and steps < MIN_STEPS:
        shown = value if steps >= MIN_SHOWN_STEPS else None
        return Outcome(claim, NOT_CHECKED, f"only {steps} steps", shown)
    if any(run.diverged for run in trained):
        return Outcome(claim, NOT_REPRODUCED, "diverged")
    if any(run.missed_target for each in own for run in each.convergence.values()):
        return _judge_lower_bound(claim, value)
    if value is None:
        return Outcome(claim, NOT_CHECKED, "no result")
    if claim.quantity == "accuracy" and (drift := _describe_drift(claim, observations)):
        return Outcome(claim, NOT_CHECKED, drift, value)
    verdict, reason = _judge(claim, value)
    if claim.chosen:
        verdict = PARTLY if verdict == REPRODUCED else verdict
        disclosure = f"we chose {claim.chosen} after seeing results"
        reason = f"{reason}; {disclosure}" if reason else disclosure
    strongest = measure(claim.strongest) if claim.strongest else None
    averagings = own[0].averagings if claim.shows_averagings else None
    return Outcome(claim, verdict, reason, value, strongest, averagings)


def _judge_lower_bound(claim: Claim, bound: Estimate | None) -> Outcome:
    """Judge runs that missed their target: they can refute a rate, but not meet it."""
    if bound and _judge(claim, bound)[0] == NOT_REPRODUCED:
        reason = f"at least {bound.value:.2f}, as a run missed its target"
        return Outcome(claim, NOT_REPRODUCED, reason)
    return Outcome(claim, NOT_CHECKED, "a run missed its target")


def _describe_drift(claim: Claim, observations: Sequence[Observation]) -> str:
    """Describe a baseline that does not keep the accuracy of its smallest size."""
    labels = with_changes(claim.of, claim.against)
    (baseline,) = select(observations, labels)
    if labels.pop("workers", None) is None:
        return ""
    sizes = [run for run in select(observations, labels) if run.accuracy]
    smallest = min(sizes, key=lambda run: float(run.labels["workers"]))
    drift = statistics.fmean(baseline.accuracy.values())
    drift -= statistics.fmean(smallest.accuracy.values())
    if abs(drift) <= MAX_BASELINE_DRIFT_POINTS:
        return ""
    workers = smallest.labels["workers"]
    return f"the baseline is {drift:+.2f} points from its result on {workers} workers"


def _judge(claim: Claim, value: Estimate) -> tuple[str, str]:
    rule = RULES[claim.quantity]
    close, wide = rule.close(claim.published), rule.wide(claim.published)
    if (
        rule.neutral is not None
        and not close[0] < rule.neutral < close[1]  # the paper found a difference
        and (value.value - rule.neutral) * (claim.published - rule.neutral) < 0
    ):
        return NOT_REPRODUCED, "the paper found the opposite"
    if claim.wording and rule.better == "higher":
        close, wide = (close[0], inf), (wide[0], inf)
    elif claim.wording and rule.better == "lower":
        close, wide = (-inf, close[1]), (-inf, wide[1])
    if miss := _describe_miss(claim, value.value, *wide):
        return NOT_REPRODUCED, miss
    if miss := _describe_miss(claim, value.value, *close):
        return PARTLY, miss
    for end in (value.low, value.high):
        if miss := _describe_miss(claim, end, *wide):
            return PARTLY, f"the interval includes results {miss}"
    if claim.fitted:
        return PARTLY, "an input was fitted to the paper"
    return REPRODUCED, ""


def _describe_miss(claim: Claim, value: float, low: float, high: float) -> str:
    """Say how far from the paper's value a missed limit is; empty if none is missed."""
    if low < value <= high:
        return ""
    is_above = value > high
    limit = high if is_above else low
    if claim.quantity == "speedup" and limit == 1:
        return f"{'faster' if is_above else 'no faster'} than the baseline"
    distance = abs(limit - claim.published)
    if claim.quantity.endswith("exponent"):
        return f"over {distance:.2g} above the paper's bound"

    equals_baseline = claim.published == (0 if claim.quantity == "accuracy" else 1)
    if not claim.wording:
        reference = "the paper's"
    elif equals_baseline:
        reference = "the baseline's"
    else:
        reference = f"{claim.published:g}, which we take the paper to mean"
    if claim.quantity == "accuracy":
        points = "1 point" if math.isclose(distance, 1) else f"{distance:.2g} points"
        return f"over {points} {'above' if is_above else 'below'} {reference}"

    percent = round(100 * distance / claim.published)
    share = FRACTION_NAMES.get(percent, f"{percent} %")
    if claim.quantity == "slowdown" and claim.wording and equals_baseline:
        return f"over {share} slower than without the straggler"
    return f"over {share} {'larger' if is_above else 'smaller'} than {reference}"


def overall_verdict(of_claims: Iterable[str]) -> str:
    """Return a paper's verdict: that of all its judged claims, or else `PARTLY`."""
    verdicts = set(of_claims) - {NOT_JUDGED}
    if NOT_CHECKED in verdicts and verdicts <= {NOT_CHECKED, REPRODUCED}:
        return "not fully tested"
    return verdicts.pop() if len(verdicts) == 1 else PARTLY

"""The main reason why one algorithm is slower than another, as a clause.

Time to target is the number of epochs times the time per epoch, plus a final all-reduce
where one is charged. Under failures, the goodput is a factor of the time per epoch. The
reason is the term that contributes most to the difference.
"""

from collections.abc import Callable
from math import inf
from typing import NamedTuple

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.metrics.goodput import GOODPUT, LOSSES
from dsgd_bench.analysis.metrics.gpu_path import MAX_MINOR_STAGING
from dsgd_bench.analysis.metrics.run_record import RunMetrics, per_epoch
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.report.tables.numbers import TIMES, format_number, format_percent
from dsgd_bench.spec.forms import DROP_STRAGGLERS

MIN_RATIO = 1.05
"""Smallest ratio of two times or sample counts that is offered as a reason."""

MORE_SAMPLES = f"{TIMES} as many samples"

ACTIVITIES = {
    "loading": "loading data",
    "compute": "computing gradients",
    "injected": "in the injected slowdown",
    "group": "communicating within its groups",
    "transfer": "transferring data",
    "update": "updating the model",
}
"""Time categories that can be a reason, besides waiting."""


class Cause(NamedTuple):
    """A verb phrase; causes with the same `template` differ only in their number."""

    template: str
    amount: float = 0.0
    style: Callable[[float], str] = format_percent
    is_waiting: bool = False

    def __str__(self) -> str:
        return self.template.format(self.style(self.amount))


def for_answer(cause: Cause, loser: ConfigSummary) -> Cause:
    """Return a cause without symbols, and with the reason why balancing has failed."""
    template = cause.template.replace(TIMES, "times")
    if cause.is_waiting and _cannot_balance(loser):
        template += ", since that still gets one sample per step"
    return cause._replace(template=template)


def _cannot_balance(config: ConfigSummary) -> bool:
    """Return whether a straggler's single sample outlasts the batch of other ranks."""
    trial = config.trial
    if not (trial.facts and trial.facts.balances and trial.slow_factor):
        return False
    if any(map(trial.settings.get, trial.facts.variant_names)):
        return False
    return bool(trial.slow_factor > trial.factors["problem.batch"] * trial.accumulation)


def describe_failure(config: ConfigSummary) -> str:
    """Return a verb phrase that says why a configuration has no time."""
    group, runs = config.compared, len(config.compared.runs)
    if group.statuses["diverged"] == runs:
        return "diverged"
    if not config.trial.target:
        return "has failed runs"
    if group.reached:
        return f"missed the target in {runs - group.reached} of {runs} runs"
    return "missed the target"


def find_cause(winner: ConfigSummary, loser: ConfigSummary) -> Cause | None:
    """Return the main cause of the difference; None if none stands out."""
    if loser.group.statuses["diverged"]:
        return Cause("diverged")
    if median_seconds(loser) < MIN_RATIO * median_seconds(winner):
        return None
    epoch = _ratio(loser.compared.median(per_epoch), winner.compared.median(per_epoch))
    goodput = _ratio(*(c.group.goodput_shares.get(GOODPUT) for c in (winner, loser)))
    causes = [
        (epoch / goodput, find_costliest_category(winner, loser)),
        (goodput, _find_failure_loss(winner, loser)),
    ]
    needed = winner.compared.median(_epochs_to_target)
    if loser.group.first.trial.target and median_seconds(loser) < inf:
        samples = _ratio(loser.compared.median(_epochs_to_target), needed)
        all_reduce = loser.compared.median(_final_all_reduce_seconds) or 0.0
        extra = all_reduce - (winner.compared.median(_final_all_reduce_seconds) or 0.0)
        causes += [
            (samples, Cause(f"needed {{}} {MORE_SAMPLES}", samples, format_number)),
            (
                _ratio(median_seconds(loser), median_seconds(loser) - extra),
                Cause(
                    "needed {} s for the final all-reduce", all_reduce, format_number
                ),
            ),
        ]
    elif loser.group.first.trial.target:
        samples = _ratio(loser.compared.median(_epochs_without_target), needed)
        template = f"needed more than {{}} {MORE_SAMPLES}"
        causes.append((samples, Cause(template, samples, format_number)))
    factor, cause = max(causes, key=lambda each: each[0])
    return cause if factor >= MIN_RATIO else None


def _find_failure_loss(winner: ConfigSummary, loser: ConfigSummary) -> Cause | None:
    """Return the costs of failures that take a larger share of `loser`'s time."""
    own, other = loser.group.goodput_shares, winner.group.goodput_shares
    larger = [name for name in LOSSES if own.get(name, 0.0) > other.get(name, 0.0)]
    if not larger:
        return None
    largest = max(larger, key=lambda name: own[name] - other.get(name, 0.0))
    template = f"had {{}} % goodput, mainly because of {largest.replace('_', ' ')}"
    return Cause(template, own[GOODPUT])


def find_costliest_category(
    winner: ConfigSummary, loser: ConfigSummary
) -> Cause | None:
    """Return the time category in which `loser` loses most seconds per epoch."""

    def cost(config: ConfigSummary, category: str) -> float:
        epoch = config.compared.median(per_epoch) or 0.0
        return epoch * config.group.shares.get(category, 0.0)

    excess = {
        category: cost(loser, category) - cost(winner, category)
        for category in ("waiting", *ACTIVITIES)
    }
    category = max(excess, key=excess.__getitem__)
    if not excess[category] > 0.0:
        return None
    share = loser.group.shares[category]
    trial, staging = loser.group.first.trial, find_staging(loser)
    # Staging is timed beside the categories, and counts in these or is hidden.
    is_staging = category in ("transfer", "update", "group") or (
        category == "waiting" and staging > loser.group.shares["waiting"]
    )
    if is_staging and staging > max(MAX_MINOR_STAGING, find_staging(winner)):
        template = "spent {} % of the time staging vectors through host memory"
        return Cause(template, staging)
    if category == "waiting":
        return _explain_waiting(loser, share)
    is_gradient = category in ("compute", "injected")
    if is_gradient and trial.servers > winner.group.first.trial.servers:
        serving = trial.servers / trial.participants
        return Cause("used {} % of its ranks as servers, not for gradients", serving)
    if category == "compute":
        ratio = _ratio(cost(loser, category), cost(winner, category))
        if ratio >= MIN_RATIO:
            return Cause(
                f"computed {{}} {TIMES} as long per epoch", ratio, format_number
            )
    return Cause(f"spent {{}} % of the time {ACTIVITIES[category]}", share)


def _explain_waiting(loser: ConfigSummary, share: float) -> Cause:
    trial = loser.group.first.trial
    is_dropping = trial.settings.get(DROP_STRAGGLERS)
    idle = trial.slow_ranks / trial.workers if is_dropping else 0.0
    if idle > loser.group.shares["waiting"] / 2:  # a dropped rank only waits
        return Cause("left {} % of its ranks idle", idle)
    awaited = _describe_awaited_ranks(loser)
    return Cause(f"waited {{}} % of the time for {awaited}", share, is_waiting=True)


def find_staging(config: ConfigSummary) -> float:
    """Return the median fraction of a step during which a worker was staging."""
    return config.group.median(lambda run: run.times.staging_fraction) or 0.0


def _describe_awaited_ranks(config: ConfigSummary) -> str:
    """Return the straggler or the server if every run waited mostly for it."""
    trial = config.group.first.trial
    ranks = set(config.group.values(lambda run: run.times.waited_for))
    if ranks and ranks <= set(trial.slow) and trial.slow_ranks < trial.workers:
        unit = "worker" if trial.ranks_per_worker > 1 else "rank"
        one = trial.slow_ranks == 1
        return f"{unit} {trial.slow[0]}" if one else f"the slow {unit}s"
    if ranks and min(ranks) >= trial.workers:
        return "the server" if trial.servers == 1 else "the servers"
    return "other ranks"


def _epochs_without_target(run: RunMetrics) -> float | None:
    """Return the epochs after which a run ended without reaching its target."""
    if run.reached or not (run.quality.curve and run.times.per_epoch):
        return None
    return run.quality.curve[-1][0] / run.times.per_epoch


def _epochs_to_target(run: RunMetrics) -> float | None:
    return run.target.epochs


def _final_all_reduce_seconds(run: RunMetrics) -> float | None:
    """Return the seconds of the final all-reduce that a time to target includes."""
    if not run.reached:
        return None
    return run.target.all_reduce if run.target.rule == "all-reduce" else 0.0


def _ratio(numerator: float | None, denominator: float | None) -> float:
    """Return ``one / other``, or 1 if either is unknown, infinite or not positive."""
    if (
        numerator is None
        or denominator is None
        or not (0.0 < numerator < inf and 0.0 < denominator < inf)
    ):
        return 1.0
    return numerator / denominator

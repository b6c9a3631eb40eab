"""Ties: leads that another seed or a search of the learning rates could reverse."""

from collections.abc import Sequence
from enum import Enum
from math import hypot, inf, isclose, log, sqrt

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.leader import Lead
from dsgd_bench.analysis.winners import median_seconds
from dsgd_bench.spec.tuning import TOLERANCE

SPREAD_FACTOR = 1.5
"""Number of standard errors, by the searches' spread between seeds, that is a tie."""

UNTUNED_RATIO = 1.5
"""Lead that an algorithm can make up by getting a learning rate of its own."""

STALE_WINNER_RATIO = 2.0
"""The same at a pilot's rate, against a winner that applies others' stale gradients.
Such a winner is close to its highest stable rate, so tuning helps it least."""


class Tie(Enum):
    """The reasons for a tie, widest first; a value completes "tied, ..."."""

    PILOT = "close enough that tuning could reverse the order"
    UNTUNED = f"within the factor {UNTUNED_RATIO:g} that tuning could reverse"
    SEEDS = "within the spread between seeds"
    SEARCH = f"within the {100 * TOLERANCE:g} % precision of the search"
    RESOLUTION = "within the resolution of the times"


def find_tie(
    winner: ConfigSummary, lead: Lead, configs: Sequence[ConfigSummary]
) -> Tie | None:
    """Return why a lead is a tie, given all `configs` of its condition."""
    other = lead.over
    if median_seconds(other) == inf:
        return None
    of_medians = median_seconds(other) / median_seconds(winner)
    ratio = min(of_medians, lead.speedup or inf)
    if winner.group.tuning and other.group.tuning and ratio < 1 + TOLERANCE:
        return Tie.SEARCH
    if not lead.significant:
        if lead.below_resolution or isclose(of_medians, 1.0):
            return Tie.RESOLUTION
        error = _estimate_standard_error(winner, other)
        if error and log(ratio) <= SPREAD_FACTOR * error:
            return Tie.SEEDS
    if _could_gain(other, configs):
        return _find_untuned_tie(winner, other, ratio)
    return None


def _find_untuned_tie(
    winner: ConfigSummary, loser: ConfigSummary, ratio: float
) -> Tie | None:
    """Return why tuning the loser could make up a ratio of times to target.

    A pilot's rate is kept low for the other algorithms, so all-reduce is not charged
    for the further samples that it needs at that rate.
    """
    if ratio < UNTUNED_RATIO:
        return Tie.UNTUNED
    if loser.trial.factors.get("optimizer.scaling") != "auto":
        return None
    slower, faster = loser.group.time_per_epoch, winner.group.time_per_epoch
    if loser.trial.is_all_reduce and slower and faster:
        ratio = min(ratio, slower.value / faster.value)
    facts = winner.trial.facts
    averages = facts and facts.traits & {"consensus", "push-sum", "identical"}
    limit = UNTUNED_RATIO if averages else STALE_WINNER_RATIO
    return Tie.PILOT if ratio < limit else None


def _estimate_standard_error(*pair: ConfigSummary) -> float:
    """Return the error of the log ratio of two times; 0 if no search measured it."""
    errors = []
    for config in pair:
        spread = config.group.tuning.spread if config.group.tuning else None
        errors.append((spread or 0.0) / sqrt(len(config.group.rows)))
    return hypot(*errors)


def _could_gain(loser: ConfigSummary, configs: Sequence[ConfigSummary]) -> bool:
    """Return whether an algorithm ran to a target at a single, untuned rate."""
    trial = loser.trial
    if loser.group.tuning or not trial.target:
        return False
    namesakes = [config for config in configs if config.trial.label == trial.label]
    return len({config.trial.factors.get("optimizer.lr") for config in namesakes}) == 1

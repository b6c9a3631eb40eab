"""Plans that could beat the answer if their sample factors were known better."""

import math

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.tools.recommender.prediction.formats import (
    format_interval,
    format_ratio,
)
from dsgd_bench.tools.recommender.prediction.prediction import MARGIN, Prediction
from dsgd_bench.tools.recommender.prediction.predictor import Forecast
from dsgd_bench.tools.sample_factors.evidence import EXACT
from dsgd_bench.tools.sample_factors.factor import Unknown
from dsgd_bench.tools.sample_factors.interpolation import format_amount

NEAR_BEST = 0.6
"""Share of the highest break-even factor from which the mildest algorithm is named."""

SKIPPING_FACTOR = 10
"""Periods per exchange from which an algorithm is said to skip most exchanges."""


def unranked_contenders(forecast: Forecast) -> list[Prediction]:
    """Return one unranked candidate of each algorithm that could beat the answer.

    Among those with a high break-even factor, synchronous ones come first, because
    their settings fix their regime. Next are those with a measurement in another
    regime, and then those that communicate most. The algorithms that skip most of
    their exchanges all do the same here, and are represented by one. An algorithm
    that needed too many tokens even in a milder regime is left out, and so is one
    that cannot train with AdamW.
    """
    best = forecast.gain(forecast.recommended)
    could_win = [
        each
        for each in forecast.runnable
        if isinstance(each.factor, Unknown)
        and each.break_even(forecast.baseline)
        > MARGIN * best * max(1.0, each.factor.at_least)
        and each.break_even(forecast.baseline) > best * each.factor.milder
        and ALGORITHMS[each.kind].optimizers == "any"
        and math.isfinite(each.state.regime.gradients_per_exchange)
        and not each.state.backlog_grows
    ]
    top = max((each.break_even(forecast.baseline) for each in could_win), default=0.0)

    def promise(each: Prediction) -> tuple[float, ...]:
        return (
            min(each.break_even(forecast.baseline), NEAR_BEST * top),
            ALGORITHMS[each.kind].synchronous,
            each.factor != Unknown("never measured"),
            float(f"{each.state.sent_bytes:.1g}"),
            round(-math.log2(each.state.regime.gradients_per_exchange)),
            each.break_even(forecast.baseline),
        )

    first: dict[str, Prediction] = {}
    for each in sorted(could_win, key=promise, reverse=True):
        first.setdefault("" if _describe_skipping(each) else each.kind, each)
    return list(first.values())


def _describe_skipping(prediction: Prediction) -> str:
    """Return how rarely an algorithm exchanges, if its links force it to skip most."""
    regime = prediction.state.regime
    if regime.gradients_per_exchange < SKIPPING_FACTOR * regime.period:
        return ""
    return f"exchanges once in {format_amount(regime.gradients_per_exchange)} steps"


def undecided(forecast: Forecast) -> list[Prediction]:
    """Return the plan, if any, whose measurement could change the answer."""
    gain = MARGIN * forecast.gain(forecast.recommended)
    uncertain = [each for each in forecast.predictions if forecast.gain(each) > gain]
    uncertain = [each for each in uncertain if each.factor != EXACT]
    return (uncertain or unranked_contenders(forecast))[:1]


def describe_undecided(forecast: Forecast, prediction: Prediction) -> str:
    """Return the sample factor below which a candidate would win."""
    factor, winner = prediction.factor, forecast.winner
    limit = format_ratio(
        prediction.break_even(forecast.baseline) / forecast.gain(forecast.recommended)
    )
    rival = "the recommendation" if winner else "all-reduce"
    if isinstance(factor, Unknown):
        known = f"Its k is unknown ({factor.reason})."
        if factor.milder:
            known = f"{known[:-1]}; a milder run needed {format_ratio(factor.milder)}."
        if skipping := _describe_skipping(prediction):
            known = f"It {skipping} here, and i{known[1:]}"
    else:
        known = f"Its k is {format_interval(factor)} ({factor.source})."
    return (
        f"{prediction.name} could win: it is faster than {rival} if it needs fewer "
        f"than {limit} times the tokens of all-reduce. {known}"
    )

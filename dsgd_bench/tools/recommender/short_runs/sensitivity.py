"""Sensitivity analysis of an untuned ranking: its winner under nearby conditions."""

from collections.abc import Sequence

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.api.execution import results_of
from dsgd_bench.tools.recommender import condition_studies
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.short_runs import ranking
from dsgd_bench.tools.recommender.simulations import (
    Simulator,
    failure_messages,
    summaries_of,
)

NOT_ANALYZED = (
    "Other bandwidths and stragglers need their own tuning: run the command again with "
    "them."
)


def analyze(
    requested: Conditions,
    repeats: int,
    summaries: Sequence[ConfigSummary],
    simulate: Simulator,
) -> tuple[str, tuple[str, ...]]:
    """Run the sensitivity analysis; return its summary and the failed trials.

    Each variation simulates the same trials as the command would under its conditions,
    so that both name the same winner.
    """
    if not ranking.leaders(summaries):
        return "", ()
    results = {}
    failed: list[str] = []
    for variation in condition_studies.sensitivity_variants(requested):
        study = condition_studies.without_control(
            condition_studies.build_study(variation, repeats)
        )
        outcome = simulate(study)
        label = _describe_variation(requested, variation)
        results[label] = summaries_of(results_of(outcome, study))
        failed += failure_messages(outcome)
    return ranking.describe_sensitivity(summaries, results), tuple(failed)


def _describe_variation(requested: Conditions, other: Conditions) -> str:
    """Describe how the variation `other` differs from the requested conditions."""
    if other.gradient_time != requested.gradient_time:
        return f"a gradient time of {other.gradient_seconds:g} s"
    return f"one worker {other.slow:g} times slower" if other.slows else "no straggler"

"""Sample factors of the core algorithms, by the law of the standard benchmark.

A run of unknown length is assumed to train on 20 tokens per parameter. To compare with
the benchmark's hours, give ``--precision fp32`` here, and
``benchmark.min_message_bits=32`` there. ``odsgd-colocated`` gets the same factor with
AdamW as with SGD, although its local update differs.
"""

from dsgd_bench.analysis.standard.markers import MarkerMetrics
from dsgd_bench.tools.recommender.prediction.candidates import CORE_ROWS
from dsgd_bench.tools.recommender.prediction.plan import Plan, PlanMethod
from dsgd_bench.tools.recommender.prediction.run_length import (
    TOKENS_PER_PARAMETER,
    RunLength,
)
from dsgd_bench.tools.sample_factors import batch_law
from dsgd_bench.tools.sample_factors.factor import Factor, Source, Unknown
from dsgd_bench.tools.standard.hours import law
from dsgd_bench.trial.standard.markers.coverage import explain_algorithm

MAX_MARKED_WORKERS = 128
"""Most workers of a timing run with markers, which needs more steps than others."""


def follows_law(method: PlanMethod) -> bool:
    """Return whether a method is a core algorithm that markers can describe."""
    is_core = method.candidate.kind in CORE_ROWS
    return is_core and not explain_algorithm(method.algorithm, method.setup)


def lowest_factor(method: PlanMethod) -> Factor | Unknown | None:
    """Return the law's factor before any timing run; None if it does not apply."""
    if not follows_law(method):
        return None
    if method.setup.workers > MAX_MARKED_WORKERS:
        return Unknown(f"predicted for up to {MAX_MARKED_WORKERS} workers")
    return Factor(1.0, 1.0, 1.0, Source.LAW, "not yet timed")


def predict_factor(
    plan: Plan, marked: MarkerMetrics | None, length: RunLength
) -> Factor | Unknown | None:
    """Return a plan's tokens, divided by those of all-reduce at the same batch.

    A run of unknown length gets the critical batch of a run of the default length.
    """
    if marked is None:
        return lowest_factor(plan.method)
    if marked.status != "valid":
        return Unknown(marked.reason)
    workers = plan.method.setup.workers
    tokens = length.tokens or TOKENS_PER_PARAMETER * plan.method.model.parameters
    batch, critical = plan.global_batch // workers, batch_law.critical_batch(tokens)
    regime = workers, marked.unseen or 0.0, marked.spread or 0.0
    expected, cautious = (
        law.evaluate_law(calibration, *regime, batch / critical)
        for calibration in (law.CALIBRATION, law.CAUTIOUS_CALIBRATION)
    )
    text = f"{regime[1]:.3g} unseen gradients and a spread of {regime[2]:.2g}"
    outside = law.describe_extrapolation(*regime, batch=batch, critical_batch=critical)
    if outside:
        text += f", extrapolated to {outside}"
    exact = 1 + plan.global_batch / critical
    value, low, high = (end / exact for end in expected)
    return Factor(value, low, high, Source.LAW, text, cautious=cautious.value / exact)

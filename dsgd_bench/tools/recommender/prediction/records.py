"""The plans of a forecast as plain numbers, for Python and for JSON."""

import math
from typing import Any

from dsgd_bench.tools.recommender.prediction.prediction import Interval, Prediction
from dsgd_bench.tools.recommender.prediction.predictor import Forecast
from dsgd_bench.tools.sample_factors.factor import Factor


def list_records(forecast: Forecast) -> tuple[dict[str, Any], ...]:
    """Return one record per plan, with the recommended one first."""
    plans = forecast.baseline, *forecast.other_baselines, *forecast.predictions
    ordered = sorted(plans, key=lambda each: each is not forecast.recommended)
    return tuple(_record(forecast, each) for each in ordered)


def _record(forecast: Forecast, each: Prediction) -> dict[str, Any]:
    plan, method, factor = each.plan, each.plan.method, each.factor
    known = factor if isinstance(factor, Factor) else None
    return {
        "name": each.name,
        "algorithm": each.kind,
        "settings": method.settings,
        "is_recommended": each is forecast.recommended,
        "is_baseline": each is forecast.baseline,
        "nodes": forecast.cluster.nodes(plan.layout),
        "ranks": plan.layout.ranks,
        **plan.layout._asdict(),
        "left_out": forecast.cluster.unused(plan.layout),
        "precision": method.precision,
        "global_batch": plan.global_batch,
        "accumulation": plan.batch.accumulation,
        "steps": math.ceil(each.steps) if each.seconds else None,
        "step_seconds": each.state.step_seconds,
        "sent_bytes": each.state.sent_bytes,
        "memory_bytes": plan.memory_bytes,
        **_with_interval("seconds", each.seconds),
        "cautious_seconds": each.cautious_seconds,
        "gpu_hours": each.gpu_hours,
        **_with_interval("speedup", forecast.speedup(each)),
        **_with_interval("k", known),
        **({"k": None} if each.is_bound else {}),
        "break_even_k": each.break_even(forecast.baseline),
        "batch_factor": each.length.batch_factor(plan.global_batch),
        "source": known.source.value if known else "unknown",
        "evidence": factor.description if isinstance(factor, Factor) else factor.reason,
        "k_bound": known.value if known and known.is_bound else None,
    }


def _with_interval(name: str, x: Interval | Factor | None) -> dict[str, float | None]:
    keys = name, f"{name}_low", f"{name}_high"
    if x is None:
        return dict.fromkeys(keys)
    return dict(zip(keys, map(float, (x.value, x.low, x.high)), strict=True))

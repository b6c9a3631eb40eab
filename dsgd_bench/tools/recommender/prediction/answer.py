"""The verdict of a prediction: the plan, its gain and its price."""

from dsgd_bench.io.phrases import inflect, pluralize
from dsgd_bench.report.tables.numbers import (
    TIMES,
    format_duration,
    format_number,
    format_percent,
)
from dsgd_bench.spec.model_size import format_count
from dsgd_bench.tools.recommender.prediction.formats import (
    format_hours,
    format_interval,
    format_ratio,
)
from dsgd_bench.tools.recommender.prediction.prediction import (
    Prediction,
    is_benchmark_row,
)
from dsgd_bench.tools.recommender.prediction.predictor import Forecast
from dsgd_bench.tools.recommender.prediction.search import MIN_GAIN
from dsgd_bench.tools.sample_factors.factor import Source, Unknown

MAX_NAMED_NODES = 4
"""Most slow nodes that are listed by number."""


def describe_verdict(forecast: Forecast) -> str:
    """Return the recommendation, with its price beside the baseline's."""
    sentences = [_describe_choice(forecast)]

    # Without the cautious time, and a riskier plan that may be faster, a better
    # machine that gets a safer plan would seem to be slower.
    best, fastest = forecast.recommended, forecast.fastest
    is_cautious = not is_benchmark_row(best.plan.method, best.factor)
    if is_cautious and forecast.winner and (cautious := best.cautious_seconds):
        sentences.append(
            f"With cautious assumptions it takes {format_duration(cautious)}."
        )
    seconds = fastest.seconds
    if seconds and forecast.gain(fastest) > MIN_GAIN * forecast.gain(best):
        sentences.append(
            f"A riskier plan, {fastest.name} on {describe_nodes(forecast, fastest)}, "
            f"is expected to take {format_duration(seconds.value)}, but may take "
            f"{format_duration(seconds.high)}."
        )
    ahead = [x for x in forecast.runnable if forecast.gain(x) > forecast.gain(best)]
    if rivals := [x.kind for x in ahead if x not in forecast.advisable]:
        sentences.append(
            f"Only a formula predicts the lead of {rivals[0]}, so it would have to be "
            "a fifth, even with cautious assumptions."
        )
    return " ".join(sentences)


def _describe_choice(forecast: Forecast) -> str:
    best, baseline = forecast.recommended, forecast.baseline
    plan = f"{best.name} on {describe_nodes(forecast, best)}{_price(best, ': ')}"
    factor, speedup = best.factor, forecast.speedup(best)
    if best is baseline or speedup is None or isinstance(factor, Unknown):
        share = format_percent(best.state.communication_share)
        others = "nothing else"
        if len(forecast.runnable) < len(forecast.predictions):
            others += " that a training loop can run"
        return (
            f"Use {plan}. This is plain PyTorch; {others} is shown to be faster. "
            f"Communication takes {share} % of the time."
        )
    value, low, high = map(format_ratio, speedup)
    value = "at least " * best.is_bound + value
    start = f"Use {plan}. It reaches"
    if speedup.low < 1.0:
        start = f"Try {plan}. It may reach"
    text = (
        f"{start} the same loss {value} {TIMES} faster (interval {low} to "
        f"{high}) than the best plain PyTorch, {baseline.plan.method.wrapper} on "
        f"{describe_nodes(forecast, baseline)}{_price(baseline, ', with ')}."
    )
    if factor.source is Source.EXACT:
        return f"{text} It makes {factor.description}, so k = 1 exactly."
    k = format_interval(factor) if best.is_bound else f"= {format_interval(factor)}"
    return (
        f"{text} It needs k {k} times the tokens "
        f"({factor.source}: {factor.description})."
    )


def _price(prediction: Prediction, prefix: str) -> str:
    seconds, hours = prediction.seconds, prediction.gpu_hours
    if seconds is None or hours is None:
        return ""
    prefix += "at most " * prediction.is_bound
    return (
        f"{prefix}{format_duration(seconds.value)} and {format_hours(hours)} GPU-hours"
    )


def describe_nodes(forecast: Forecast, prediction: Prediction) -> str:
    """Return the nodes of a plan, such as "7 nodes (without the slow node 0)"."""
    cluster, layout = forecast.cluster, prediction.plan.layout
    count, unit = layout.ranks // cluster.unit, cluster.unit_name
    text = f"{count} {unit}s" if count > 1 else f"one {unit}"
    if len(slow := cluster.unused(layout)) > MAX_NAMED_NODES:
        return f"{text} (without the {len(slow)} slowest)"
    numbers = f"{inflect(unit, len(slow))} {', '.join(map(str, slow))}"
    return f"{text} (without the slow {numbers})" if slow else text


def describe_plan(prediction: Prediction) -> str:
    """Return a plan's workers, batch, step time and memory."""
    plan, layout = prediction.plan, prediction.plan.layout
    parts, passes = [], plan.batch.accumulation
    if layout.ranks_per_worker > 1:
        workers = pluralize(layout.workers, "worker")
        parts.append(f"{workers} of {layout.ranks_per_worker} GPUs")
    batch = f"{passes} micro-batch{'es' * (passes > 1)}"
    if prediction.length.tokens:
        batch = f"{format_count(plan.global_batch, 3)} tokens in {batch}"
    parts.append(
        f"{batch} and {format_number(prediction.state.step_seconds)} s per step"
    )
    parts.append(f"{format_number(plan.memory_bytes / 1e9)} GB of state per rank")
    return "; ".join(parts)


def describe_script(forecast: Forecast, prediction: Prediction) -> str:
    """Return the summary at the top of a plan's script."""
    return (
        f"{prediction.name} on {describe_nodes(forecast, prediction)}"
        f"{_price(prediction, ': ')}. Predicted for your model: "
        f"{describe_plan(prediction)}."
    )

"""Derivation of a form's `BatchCurve` from its trials, or from its traffic alone."""

from collections.abc import Sequence
from dataclasses import replace

from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.labels import RECOVERY_KEY
from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.analysis.standard.hours.batch_curve import BatchCurve, Staleness
from dsgd_bench.analysis.standard.hours.prediction import (
    VALID,
    predict_hours,
    worker_batch,
)
from dsgd_bench.analysis.standard.hours.step_model import (
    MODELED_SLOWDOWNS,
    StepModel,
    time_step,
)
from dsgd_bench.spec.trial import SlowdownSpec

DELIVERY_ROUNDS = 1.5
"""Mean rounds of traffic until a gradient arrives: it waits for the sum in flight."""

JUST_VISIBLE = 1.0001
"""Ratio by which the longest transfer that counts as hidden lengthens a step."""


def find_slowdown(trial: TrialInfo) -> SlowdownSpec | None:
    """Return a trial's slowdown; None if a `StepModel` cannot describe it."""
    settings = trial.factors
    others = "slowdown.links.seconds", "slowdown.links.bandwidth", RECOVERY_KEY
    if settings["slowdown.kind"] not in MODELED_SLOWDOWNS or any(
        map(settings.get, others)
    ):
        return None
    names = "kind", "ranks", "factor", "probability", "alpha"
    return SlowdownSpec(**{name: settings[f"slowdown.{name}"] for name in names})


def fit_curve(group: RunGroup) -> BatchCurve:
    """Return the curve whose model explains one configuration with a throughput.

    A slowdown that is not modeled becomes part of the gradient time. A transfer that
    accumulation hides is assumed to last the whole step, since shorter steps expose it.
    """
    trial, seconds, shares = group.first.trial, _time_measured_step(group), group.shares
    accumulation, slowdown = trial.accumulation, find_slowdown(trial)

    def time_spans(*spans: str) -> float:
        return seconds * sum(shares.get(span, 0.0) for span in spans)

    work = accumulation * trial.factors["compute.seconds"]
    work = work or time_spans("compute", "loading") or seconds
    if slowdown is None:
        work += time_spans("injected")
    model = _create_model(trial, work / accumulation, time_spans("update", "other"))
    if slowdown == SlowdownSpec():  # otherwise this time includes waiting
        model = model._replace(group=time_spans("group"))
    slowdown = slowdown or SlowdownSpec()
    if model.overlaps and accumulation > 1:
        seconds = max(seconds, JUST_VISIBLE * time_step(model, slowdown, accumulation))
    curve = _create_curve(trial, model.fit(slowdown, accumulation, seconds), slowdown)
    return replace(pass_through(curve, [group]), residuals={})


def estimate_curve(
    trial: TrialInfo, gradient: float, update: float, traffic: float
) -> BatchCurve:
    """Return the curve of a form that has not run, given the seconds of its costs."""
    model = _create_model(trial, gradient, update)
    curve = _create_curve(trial, model._replace(transfer=traffic), SlowdownSpec())
    if curve.least_late is None:
        return curve
    late = max(
        DELIVERY_ROUNDS * (model.workers - 1) * traffic / gradient, curve.least_late
    )
    return replace(curve, model=model, staleness={1: Staleness(late, 0.0, gradient)})


def pass_through(curve: BatchCurve, groups: Sequence[RunGroup]) -> BatchCurve:
    """Return a curve with the measurements of its form under its condition."""
    residuals, staleness = {}, {}
    for group in groups:
        found, seconds = predict_hours(group), _time_measured_step(group)
        accumulation = group.first.trial.accumulation
        modeled = time_step(curve.model, curve.slowdown, accumulation)
        residuals[accumulation] = seconds - modeled
        if found.status == VALID:
            late = (found.unseen or 0.0) - (curve.model.workers - 1) / 2
            staleness[accumulation] = Staleness(late, found.spread or 0.0, seconds)
    return replace(curve, residuals=residuals, staleness=staleness or curve.staleness)


def _time_measured_step(group: RunGroup) -> float:
    trial = group.first.trial
    samples = trial.workers * worker_batch(trial) * trial.accumulation
    return samples / (predict_hours(group).samples_per_second or 0.0)


def _create_model(trial: TrialInfo, gradient: float, update: float) -> StepModel:
    model = StepModel(
        trial.workers, gradient, update, ranks_per_worker=trial.ranks_per_worker
    )
    if (facts := trial.facts) is None:
        return model
    waits_for = "neighbors" if facts.waits_for.startswith("neighbors") else "all"
    return model._replace(
        waits_for="none" if facts.keeps_step is False else waits_for,
        overlaps=bool(facts.overlapped_form_of) and "identical" not in facts.traits,
        balances=facts.balances,
    )


def _create_curve(
    trial: TrialInfo, model: StepModel, slowdown: SlowdownSpec
) -> BatchCurve:
    """Return a curve with the statistics that the benchmark's forms have in theory.

    A gradient that m of n models share adds 1/m - 1/n to the spread. Gossip doubles m
    in every step, and m is 1 for a step if a worker goes on before its message arrives.
    """
    curve, workers = BatchCurve(model, slowdown, worker_batch(trial)), model.workers
    if trial.facts and trial.facts.staleness == "sets":
        summed = trial.settings.get("every", 1) or workers
        return replace(curve, least_late=(workers - 1) * (summed + 1) / 2)
    holders = [1] if model.overlaps or model.waits_for == "none" else []
    if model.waits_for != "all":
        holders += [2**hop for hop in range(1, workers.bit_length())]
    spread = sum(1 / count - 1 / workers for count in holders)
    return replace(curve, staleness={1: Staleness(spread=spread)})

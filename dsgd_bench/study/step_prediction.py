"""Prediction of a form's step under its slowdown, from an undisturbed probe."""

from typing import TYPE_CHECKING

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config.cells import form_choice
from dsgd_bench.slowdowns.kinds import MODELED_SLOWDOWNS
from dsgd_bench.spec.forms import DROP_STRAGGLERS
from dsgd_bench.spec.trial import SlowdownSpec, Trial

if TYPE_CHECKING:
    from dsgd_bench.analysis.probe_checks import Timing


def predict_step(form: Trial, timing: "Timing", probed_count: int) -> float:
    """Return the seconds of a form's step, given a probe with another accumulation."""
    from dsgd_bench.analysis import step_model  # only one rank needs it

    facts, count = ALGORITHMS[form.algorithm.kind], form.compute.accumulation
    gradient = timing.gradient / probed_count
    if facts.balances and form.slowdown.kind == "constant":
        drops = form.algorithm.settings.get(DROP_STRAGGLERS)
        batches = count if drops else form_choice.predict_balanced_step(form)
        return batches * gradient + timing.step - timing.gradient
    waits_for = "neighbors" if facts.waits_for.startswith("neighbors") else "all"
    model = step_model.StepModel(
        form.ranks,
        gradient,
        timing.update,
        waits_for="none" if facts.keeps_step is False else waits_for,
        overlaps=bool(facts.overlapped_form_of) and "identical" not in facts.traits,
        ranks_per_worker=form.ranks_per_worker,
        group=timing.group,
    ).fit(SlowdownSpec(), probed_count, timing.step)
    is_modeled = form.slowdown.kind in MODELED_SLOWDOWNS
    slowdown = form.slowdown if is_modeled else SlowdownSpec()
    return step_model.time_step(model, slowdown, count)

"""Prediction of a form's step under its slowdown, from an undisturbed probe."""

from typing import TYPE_CHECKING

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config.cells import form_choice
from dsgd_bench.slowdowns.kinds import MODELED_SLOWDOWNS
from dsgd_bench.spec.forms import DROP_STRAGGLERS
from dsgd_bench.spec.trial import SlowdownSpec, Trial

if TYPE_CHECKING:
    from dsgd_bench.analysis.probe_timing import Timing


def predict_step(form: Trial, timing: "Timing", probed_count: int) -> float:
    """Return the seconds of a form's step, given a probe with another accumulation."""
    from dsgd_bench.analysis import step_model  # only one rank needs it

    facts, count = ALGORITHMS[form.algorithm.kind], form.compute.accumulation
    gradient = timing.gradient / probed_count
    has_healthy_rank = 0 < len(set(form.slowdown.ranks)) < form.ranks
    if facts.balances and form.slowdown.kind == "constant" and has_healthy_rank:
        return (
            _count_balanced_gradients(form) * gradient + timing.step - timing.gradient
        )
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


def _count_balanced_gradients(form: Trial) -> float:
    """Return the gradient times of a step that drops or relieves its stragglers."""
    count = form.compute.accumulation
    if form.algorithm.settings.get(DROP_STRAGGLERS):
        healthy = form.ranks - len(set(form.slowdown.ranks))
        return count if form.compute.keep_batch else count * form.ranks / healthy
    if form.compute.balance_steps:
        return form_choice.predict_balanced_step(form)
    single = structs.replace(form.compute, accumulation=1)
    return count * form_choice.predict_balanced_step(
        structs.replace(form, compute=single)
    )

"""A benchmark's time limits, scaled to the user's model and straggler.

The limits of a size suit its own model. They are scaled when a trial starts, because
only then is the time of a computed gradient known.
"""

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config.standard import own_model
from dsgd_bench.slowdowns.facts import slowdown_facts
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trial import gradient_time

REFERENCE_BYTES, REFERENCE_SECONDS, REFERENCE_SLOWDOWN = 102_228_128, 0.0872, 3.0
"""The model, the gradient time and the slow rank of the size medium."""

REFERENCE_LIMITS = {"round_seconds": 2.0, "config_seconds": 33.0}
"""The limits of that size."""

MAX_TRAFFIC_SCALE = 5.5
"""Most that a larger model adds to the scale of its gradient time, as in the size
large. It bounds a job's duration, and the steps of workers that never wait."""

MAX_BUDGET_STEPS = 200
"""Steps after which a model with short gradients need not use up the size's budget."""


def scale_limits(
    trial: Trial, model_bytes: int, gradient_seconds: float = 0.0
) -> Trial:
    """Return a trial with limits for its model, by default at its emulated time.

    The definition's own trials keep their limits, and so does a user who sets any.
    """
    if not ((spec := trial.benchmark) and spec.lengthens):
        return trial
    settings = trial.flat()
    changed = own_model.list_changed_keys(settings)
    limits = {name: getattr(spec, name) for name in REFERENCE_LIMITS}
    budget = trial.budget
    if own_model.is_own(settings) or set(changed) & set(own_model.STEP_KEYS):
        gradient_seconds = gradient_seconds or gradient_time.mean_seconds(trial.compute)
        size = model_bytes / REFERENCE_BYTES
        time = gradient_seconds / trial.compute.accumulation / REFERENCE_SECONDS or size
        waits = ALGORITHMS[trial.algorithm.kind].waits_for not in ("", "none")
        is_free = trial.network and waits  # simulated waiting takes no time
        scale = max(time, size if is_free else min(size, MAX_TRAFFIC_SCALE * time))
        limits = {k: max(limits[k], scale * x) for k, x in REFERENCE_LIMITS.items()}
        enough = MAX_BUDGET_STEPS * gradient_seconds
        if 0 < enough < (budget.seconds or 0):
            budget = structs.replace(budget, seconds=enough)
    slowdown = slowdown_facts(trial).constant or trial.slowdown.factor
    limits["config_seconds"] *= max(1.0, slowdown / REFERENCE_SLOWDOWN)
    scaled = {k: x for k, x in limits.items() if f"benchmark.{k}" not in changed}
    spec = structs.replace(spec, **scaled)
    return structs.replace(trial, benchmark=spec, budget=budget)

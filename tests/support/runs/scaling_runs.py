"""Synthetic runs of n workers and K steps, with excess loss `CONSTANT` (n K)^-1/2."""

from dataclasses import replace

import numpy as np
from msgspec import structs

from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.spec.trial import BudgetSpec, OptimizerSpec
from tests.support.runs import synthetic

CONSTANT, OPTIMUM, STEP = 8.0, 3.0, 0.5

GRADIENTS = (256, 1024, 4096)

WORKERS = (1, 4, 16)


def scaling_trace(
    workers, steps, kind="allreduce", *, power=-0.5, repeat=0, optimum=OPTIMUM
):
    """Return a trace whose excess loss falls linearly from twice its mean to zero."""
    spec = synthetic.make_trial(kind, ranks=workers, repeat=repeat, target=None)
    spec = structs.replace(
        spec,
        budget=BudgetSpec(steps=steps),
        optimizer=OptimizerSpec(lr=(workers / steps) ** 0.5),
    )
    brief = structs.replace(spec, budget=BudgetSpec(seconds=4.0))
    trace = synthetic.make_trace(brief, moments=5)
    trace = replace(trace, trial=spec, optimum=optimum)
    excess = CONSTANT * (workers * steps) ** power
    moments = np.linspace(0.0, 1.0, 5)
    losses = OPTIMUM + 2 * excess * (1.0 - moments)
    trace.arrays["steps_done"] = np.full(workers, float(steps))
    trace.arrays["moment_samples"] = moments * workers * steps
    trace.arrays["moment_time"] = moments * steps * STEP
    trace.arrays["loss_of_mean"] = losses
    own = np.full((workers, 5), np.nan)
    own[::2] = OPTIMUM + 3 * (losses - OPTIMUM)  # for every second worker
    trace.arrays["local_loss"] = own
    return trace


def make_scaling_runs(kind="allreduce", *, workers=WORKERS, **changes):
    runs = (
        scaling_trace(n, gradients // n, kind, **changes)
        for n in workers
        for gradients in GRADIENTS
    )
    return [summarize(each) for each in runs]

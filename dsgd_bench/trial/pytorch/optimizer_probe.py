"""The settings and the first steps of a plug-in optimizer, for the rule of reuse."""

from contextlib import suppress

import numpy as np
import torch

from dsgd_bench.plugins import loader
from dsgd_bench.problems import Problem
from dsgd_bench.problems.base import extras_of
from dsgd_bench.problems.fingerprint import SUMMARY_ELEMENTS, summarize_array
from dsgd_bench.spec.seeding import seeded
from dsgd_bench.spec.trial import OptimizerSpec
from dsgd_bench.trial.pytorch import factory

SCHEDULER_STEPS = 100
"""Steps after which the learning rates of a plug-in scheduler are read."""

GRADIENT_SCALES = 1.0, -0.3
"""Factors on the gradient of each step; the second one shows the momentum."""


def probe_optimizer(
    spec: OptimizerSpec, problem: Problem
) -> tuple[dict[str, str], list[float]]:
    """Return the parameter groups' settings, and a summary of the model's change.

    A model that planning does not run takes no steps. Whatever fails is left out,
    because the check of the trial reports it.
    """
    settings: dict[str, str] = {}
    change: list[float] = []
    x = problem.initial()
    with suppress(Exception), seeded(0):
        parameters = factory.named_parameters(problem, x)
        optimizers = factory.build_optimizers(spec, problem, parameters)
        groups = [group for each in optimizers for group in each.param_groups]
        for group in groups:
            sizes = [parameter.numel() for parameter in group["params"]]
            for key, value in {**group, "params": sum(sizes)}.items():
                if isinstance(value, float | int | tuple | None):
                    settings[key] = f"{settings.get(key, '')} {value}".lstrip()

        if extras_of(problem).can_run:
            sampled = x[:: max(1, x.size // SUMMARY_ELEMENTS)]
            initial = sampled.copy()
            pattern = np.cos(np.arange(1009, dtype=x.dtype) ** 2)
            gradient = np.resize(pattern, x.size)
            parts = factory.named_parameters(problem, gradient)
            for scale in GRADIENT_SCALES:
                gradient *= scale
                for name, parameter in parameters.items():
                    parameter.grad = parts[name].data
                with loader.running(spec.kind), torch.no_grad():
                    for optimizer in optimizers:
                        optimizer.step()
            change = summarize_array(sampled - initial)

        for optimizer in optimizers if spec.schedule.uses_torch else ():
            scheduler = factory.build_scheduler(spec.schedule, optimizer)
            with loader.running(spec.schedule.kind):
                for _ in range(SCHEDULER_STEPS):
                    scheduler.step()
            rates = " ".join(f"{float(group['lr']):.5g}" for group in groups)
            settings["scheduled lr"] = rates
    return settings, change

"""Support for `torch.amp.GradScaler`, which hands its scale to the optimizer."""

import inspect

import torch
from torch.optim import Optimizer

from dsgd_bench.pytorch.internals import overflow_flags


def unscale_gradients(optimizer: Optimizer) -> None:
    """Divide the gradients by the scale, unless the user has already done so."""
    if (scale := getattr(optimizer, "grad_scale", None)) is not None:
        inverse = scale.double().reciprocal().float()
        for group in optimizer.param_groups:
            for parameter in group["params"]:
                if parameter.grad is not None:
                    parameter.grad.mul_(inverse)


def report_overflow(optimizer: Optimizer) -> None:
    """Tell the scaler that is calling `optimizer` of an overflow on another rank.

    All ranks then lower their scales together, and scripts that compare scales to
    detect a skipped step agree. The scaler does not pass itself, so it is looked up
    among the callers.
    """
    frame = inspect.currentframe()
    while frame is not None:
        scaler = frame.f_locals.get("self")
        if isinstance(scaler, torch.amp.GradScaler):
            for found_inf in overflow_flags(scaler, optimizer):
                found_inf.fill_(1.0)
            return
        frame = frame.f_back

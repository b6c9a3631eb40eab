"""The PyTorch code that trains as one row of a workload's sweep did."""

import textwrap
from collections.abc import Mapping
from math import inf
from typing import Any

from dsgd_bench.algorithms import BALANCED, support
from dsgd_bench.analysis.metrics.run_record import RunMetrics, TrialInfo
from dsgd_bench.config import training_call
from dsgd_bench.config.rate_scaling import DECAY_FACTOR, AppliedTraining
from dsgd_bench.config.training_call import INDENT, LINE_WIDTH, wrap_call
from dsgd_bench.spec import communication, own_batch
from dsgd_bench.spec.forms import DROP_STRAGGLERS
from dsgd_bench.spec.trial import (
    DECAYING_SCHEDULES,
    FIRST_WARMUP_MULTIPLIER,
    AlgorithmSpec,
    OptimizerSpec,
    ScheduleSpec,
)

TORCH_OPTIMIZERS = {"sgd": "SGD", "adam": "Adam", "adamw": "AdamW"}


def explain_refusal(trial: TrialInfo) -> str:
    """Return why a training loop cannot run a row; empty if it can."""
    if trial.facts is None:
        return f"this version does not know the algorithm {trial.algorithm}"
    if trial.algorithm == BALANCED:  # a sampler balances, or the slow rank is left out
        return ""
    clips = bool(trial.training and trial.training.optimizer.clip)
    layout = support.LoopLayout(
        workers=trial.participants, ranks_per_worker=trial.ranks_per_worker, clips=clips
    )
    refusal = support.why_unsupported(trial.facts, _list_settings(trial), layout)
    return refusal.reason if refusal else ""


def format_code(run: RunMetrics, training: AppliedTraining) -> list[str]:
    """Return the lines that follow the creation of ``model``; ``...`` is the loop."""
    trial, optimizer = run.trial, training.optimizer
    lr = optimizer.lr
    if optimizer.raw_lr and trial.facts and "per-gradient-lr" in trial.facts.traits:
        lr *= trial.workers  # a loop always divides by the workers
    lines = _format_optimizer(optimizer, lr)
    lines += _format_schedule(run, training)
    if _uses_ddp(trial):
        lines += _format_ddp(trial, optimizer.clip)
    else:
        lines += _format_call(trial, optimizer.clip)

    if (precision := trial.factors.get("compute.precision", "float32")) != "float32":
        lines += format_comment(f"The gradients ran with the precision {precision}.")
    if window := trial.factors.get("measure.average_window"):
        lines += [
            "# To get the reported loss, evaluate a running average of the weights.",
            f"# After step t: average += (weights - average) / (1 + {window:g} * t)",
        ]
    return lines


def format_comment(text: str) -> list[str]:
    """Return a text as lines of a Python comment."""
    lines = textwrap.wrap(text, LINE_WIDTH - 2, break_on_hyphens=False)
    return [f"# {line}" for line in lines]


def _uses_ddp(trial: TrialInfo) -> bool:
    """Return whether PyTorch's own DDP takes the steps of a row."""
    if trial.algorithm == BALANCED:
        return bool(trial.settings.get(DROP_STRAGGLERS))
    is_built_in = trial.facts is not None and not trial.facts.is_plugin
    return is_built_in and trial.is_all_reduce and "codec" not in trial.settings


def _list_settings(trial: TrialInfo) -> dict[str, Any]:
    """Return the settings that are arguments of the algorithm."""
    others = *own_batch.REPLACED_KEYS, DROP_STRAGGLERS
    return {key: value for key, value in trial.settings.items() if key not in others}


def _format_optimizer(spec: OptimizerSpec, lr: float) -> list[str]:
    options: dict[str, Any] = {"lr": lr}
    if spec.uses_torch:
        options |= spec.options
    else:
        options |= _list_built_in_options(spec)
    decay_factor = options.pop(DECAY_FACTOR, None)
    arguments = _format_arguments(options)

    name = TORCH_OPTIMIZERS.get(spec.kind, spec.kind.removeprefix("torch.optim."))
    if name.isidentifier() and name != "Muon":
        start = f"optimizer = torch.optim.{name}"
        lines = wrap_call(start, ["model.parameters()", *arguments])
    else:  # only the user's file knows which parameters each of its optimizers gets
        name, values = name.partition("@")[0], ", ".join(arguments)
        lines = format_comment(f"Create optimizer with {name}, and pass {values}.")
    if decay_factor:
        lines += format_comment(f"Multiply its weight decay by {decay_factor:.4g}.")
    return lines


def _list_built_in_options(spec: OptimizerSpec) -> dict[str, Any]:
    """Return PyTorch's arguments; its weight decay has another default than ours."""
    options: dict[str, Any] = {"weight_decay": spec.weight_decay}
    if spec.kind == "sgd":
        options["momentum"] = spec.momentum
        if spec.nesterov and spec.momentum:
            options["nesterov"] = True
        return options
    default = OptimizerSpec()
    if (spec.beta1, spec.beta2) != (default.beta1, default.beta2):
        options["betas"] = spec.beta1, spec.beta2
    if spec.epsilon != default.epsilon:
        options["eps"] = spec.epsilon
    options["fused"] = True  # as the trials' kernel is; PyTorch's default is far slower
    return options


def _format_arguments(options: Mapping[str, Any]) -> list[str]:
    arguments = []
    for key, value in options.items():
        if not key.isidentifier():  # a trace may hold any text, which must stay text
            arguments.append(f"**{ {key: value}!r}")
        elif isinstance(value, float):
            arguments.append(f"{key}={float(f'{value:.6g}')}")
        else:
            arguments.append(f"{key}={value!r}")
    return arguments


def _format_schedule(run: RunMetrics, training: AppliedTraining) -> list[str]:
    """Return a scheduler that counts a worker's steps, where a study counts epochs."""
    schedule, budget = training.optimizer.schedule, training.budget
    if schedule.is_constant:
        return []
    epoch_samples = (run.times.per_epoch or 0.0) * (run.times.samples_per_second or 0.0)
    steps_per_epoch = epoch_samples / training.global_batch
    length = schedule.length * steps_per_epoch or min(
        budget.steps or inf,
        (budget.samples or inf) / training.global_batch,
        (budget.epochs or inf) * steps_per_epoch,
    )
    warmup = schedule.warmup * steps_per_epoch
    if schedule.warmup_fraction and not warmup:
        warmup = schedule.warmup_fraction * length

    if schedule.uses_torch:
        name = schedule.kind.partition("@")[0]
        options = ", ".join(_format_arguments(schedule.options)) or "its defaults"
        text = f"Create the scheduler {name} with {options}."
        if warmup:
            text += f" Also warm up linearly for {warmup:.0f} steps."
        return format_comment(text)

    lines = ["def schedule(step):"]
    if run.target.steps:
        lines[0] += f"  # the target took {run.target.steps:,.0f} steps"
    if warmup:
        first = min(1.0, schedule.warmup_lr / training.optimizer.lr)
        rising = f"step / {warmup:.6g} or {FIRST_WARMUP_MULTIPLIER}"
        if first:
            rising = f"{first:.6g} + {1 - first:.6g} * step / {warmup:.6g}"
        lines.append(f"{INDENT}if step < {warmup:.6g}:")
        lines.append(f"{2 * INDENT}return {rising}")
    decay = _format_decay(schedule, warmup, length, steps_per_epoch)
    lines.append(f"{INDENT}return {decay}")
    lines.append("scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, schedule)")
    return ["import math", *lines] if schedule.kind == "cosine" else lines


def _format_decay(
    schedule: ScheduleSpec, warmup: float, length: float, steps_per_epoch: float
) -> str:
    """Return the multiplier of the rate after the warm-up, as a Python expression."""
    if schedule.kind not in DECAYING_SCHEDULES:
        if not schedule.at:
            return "1"
        steps = ", ".join(f"{epochs * steps_per_epoch:.6g}" for epochs in schedule.at)
        return f"{schedule.factor:g} ** sum(step >= x for x in [{steps}])"
    start = warmup
    if schedule.kind == "wsd":
        start = max(start, (1 - schedule.decay_fraction) * length)
    if start >= length:
        return f"float(step < {length:.6g})"
    remaining = f"max(0, {length:.6g} - step) / {length - start:.6g}"
    if schedule.kind == "cosine":
        return f"math.sin(math.pi / 2 * {remaining}) ** 2"
    return f"min(1, {remaining})"


def _format_ddp(trial: TrialInfo, clip: float) -> list[str]:
    lines = []
    if trial.settings.get(DROP_STRAGGLERS) and trial.slow:
        slow = ", ".join(map(str, trial.slow))
        others = trial.ranks - len(trial.slow)
        text = f"Start only {others} ranks: leave out the slow ones ({slow})."
        if not trial.factors.get("compute.keep_batch"):
            text += f" Multiply the batch below by {trial.ranks}/{others}."
        lines += format_comment(text)
    lines.append("model = torch.nn.parallel.DistributedDataParallel(model)")
    if communication.sixteen_bit_dtype(trial.settings):
        lines += training_call.DDP_HOOK
    if clip:
        call = f"clip_grad_norm_(model.parameters(), {clip:g})"
        lines.append(f"# Call {call} before step().")
    batch = trial.factors["problem.batch"]
    return lines + training_call.format_ddp_loop(
        batch, trial.accumulation, has_peers=trial.ranks > 1, counts_tokens=False
    )


def _format_call(trial: TrialInfo, clip: float) -> list[str]:
    # With equal shares of the data, every rank would wait for the straggler at the end.
    has_straggler = bool(trial.slow) and not trial.random_slowdown
    can_shift_work = bool(trial.facts and training_call.can_shift_work(trial.facts))
    return training_call.format_training_call(
        AlgorithmSpec(trial.algorithm, _list_settings(trial)),
        trial.factors["problem.batch"],
        trial.accumulation,
        ranks_per_worker=trial.ranks_per_worker,
        facts=trial.facts,
        has_sampler=has_straggler and can_shift_work,
        max_grad_norm=clip,
    )

"""The PyTorch code with which a DDP script communicates as one row of a sweep did."""

from typing import Any

from dsgd_bench.algorithms import BALANCED, support
from dsgd_bench.analysis.metrics.run_record import RunMetrics, TrialInfo
from dsgd_bench.config import training_call
from dsgd_bench.config.rate_scaling import MUON, MUON_DEFAULTS
from dsgd_bench.config.training_call import format_comment
from dsgd_bench.spec import own_batch
from dsgd_bench.spec.forms import DROP_STRAGGLERS
from dsgd_bench.spec.trial import AlgorithmSpec


def explain_refusal(trial: TrialInfo) -> str:
    """Return why a training loop cannot run a row; empty if it can."""
    if trial.facts is None:
        return f"this version does not know the algorithm {trial.algorithm}"
    if trial.algorithm == BALANCED or _uses_ddp(trial):  # a sampler balances
        return ""
    clips = bool(trial.training and trial.training.optimizer.clip)
    layout = support.LoopLayout(
        workers=trial.participants, ranks_per_worker=trial.ranks_per_worker, clips=clips
    )
    refusal = support.why_unsupported(trial.facts, _list_settings(trial), layout)
    return refusal.reason if refusal else ""


def format_code(run: RunMetrics) -> list[str]:
    """Return the changes to the script's code; ``...`` stands for its loop."""
    trial = run.trial
    lines = _describe_conversions(run)
    form = AlgorithmSpec(trial.algorithm, _list_settings(trial))
    batch = trial.factors["problem.batch"]
    if _uses_ddp(trial):
        lines += _describe_dropped_ranks(trial)
        return lines + training_call.format_ddp_changes(
            form, batch, trial.accumulation, has_peers=trial.ranks > 1
        )

    # With equal shares of the data, every rank would wait for the straggler at the end.
    has_straggler = bool(trial.slow) and not trial.random_slowdown
    can_shift_work = bool(trial.facts and training_call.can_shift_work(trial.facts))
    return lines + training_call.format_training_call(
        form,
        batch,
        trial.accumulation,
        ranks_per_worker=trial.ranks_per_worker,
        facts=trial.facts,
        has_sampler=has_straggler and can_shift_work,
        max_grad_norm=trial.training.optimizer.clip if trial.training else 0.0,
    )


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


def _describe_conversions(run: RunMetrics) -> list[str]:
    """Return the comments on what a trial does to a model and its optimizer."""
    trial, lines = run.trial, []
    if any("weights were converted" in text for text in run.origin.workload_caveats):
        lines += format_comment(
            "Call model.float() as soon as you have created the model, because the"
            " trials converted its 16-bit weights."
        )
    if (precision := trial.factors.get("compute.precision", "float32")) != "float32":
        lines += format_comment(f"The gradients ran with the precision {precision}.")
    if trial.training and trial.training.optimizer.kind == MUON:
        options = MUON_DEFAULTS | trial.training.optimizer.options
        lines += format_comment(
            f"The trials gave Muon adjust_lr_fn={options['adjust_lr_fn']!r}. AdamW"
            " trained the embeddings and all parameters that are not matrices, with"
            " Muon's learning rate and weight decay."
        )
    return lines


def _describe_dropped_ranks(trial: TrialInfo) -> list[str]:
    if not (trial.settings.get(DROP_STRAGGLERS) and trial.slow):
        return []
    slow = ", ".join(map(str, trial.slow))
    others = trial.ranks - len(trial.slow)
    text = f"Start only {others} ranks: leave out the slow ones ({slow})."
    if not trial.factors.get("compute.keep_batch"):
        text += f" Multiply the batch below by {trial.ranks}/{others}."
    return format_comment(text)

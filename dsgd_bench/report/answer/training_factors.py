"""The factors on a user's learning rate, weight decay and length of training.

A trial's own values suit only its few steps, and can ruin a long training. Their ratios
to plain DDP's values carry over, so the user gets only these.
"""

from itertools import product
from math import log
from statistics import geometric_mean

from dsgd_bench.algorithms import BASELINE, OVERLAPPED_BASELINE
from dsgd_bench.analysis.aggregation import pair_by_repeat
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.safety_margin import choose_margin
from dsgd_bench.analysis.decision.verdict import Verdict
from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.config.learning_rate import scaling_rule
from dsgd_bench.config.rate_scaling import AppliedTraining, find_family
from dsgd_bench.spec.cell import JobSpec
from dsgd_bench.spec.own_batch import ACCUMULATION

NEGLIGIBLE = 0.05
"""The distance from 1 below which a factor is not worth a change."""

SCALED_KEYS = "lr", "raw_lr", "reference_batch", "scaling", "family", "schedule"
"""The keys of ``[optimizer]`` whose differences the factors express."""

OWN_RATE_SCHEDULERS = "OneCycleLR", "CyclicLR"
"""PyTorch's schedulers that replace the optimizer's learning rate."""

KEEP_ALL = "Keep your learning rate, weight decay and schedule."

ASSUMPTIONS = (
    "This assumes that your rate is tuned for DDP and has a warm-up, as in the sweep."
)


def find_plain_ddp(verdict: Verdict) -> ConfigSummary | None:
    """Return the race's plain DDP, or else a row that trains like it, if any does."""
    if verdict.result.plain:
        return verdict.result.plain.plain
    rows = [row for row in verdict.configs if _trains_like_ddp(row.trial)]
    return max(rows, key=lambda row: row.trial.cell.is_plain_ddp, default=None)


def _trains_like_ddp(trial: TrialInfo) -> bool:
    is_exact = trial.algorithm in (BASELINE, OVERLAPPED_BASELINE)
    has_own_batch = trial.settings.get(ACCUMULATION, 1) > 1
    return is_exact and not has_own_batch and "codec" not in trial.settings


def describe_factors(row: ConfigSummary, plain: ConfigSummary | None) -> list[str]:
    """Return the changes to the user's settings, given the `plain` DDP of the study."""
    if row is plain:
        return [KEEP_ALL]
    trial, training = row.trial, row.trial.training
    if training is None:
        return []
    sentences = []
    if trial.accumulation > 1 and not (plain and plain.trial.accumulation > 1):
        sentences.append("Step your scheduler only when the optimizer steps.")

    pairs = []
    if plain:
        runs = row.group.runs, plain.group.runs
        pairs = pair_by_repeat(*runs, lambda run: run.target.epochs or None)
    if not (plain and plain.trial.training and pairs):
        return [
            *sentences,
            "No run of plain DDP reached the target on a seed on which this row did, so"
            " there is no factor for your learning rate or your samples. Tune the"
            " rate, and train until you have your old loss.",
            _describe_decay(trial, training),
        ]

    margin = choose_margin(row, plain)
    samples = margin * geometric_mean(own / other for own, other in pairs)
    steps = samples * plain.trial.training.global_batch / training.global_batch
    rate = _find_rate(trial, training) / _find_rate(plain.trial, plain.trial.training)
    rate = _choose_nearest_factor(rate, trial, plain.trial)
    others = _describe_other_settings(trial, plain.trial)
    is_alike = all(abs(factor - 1) < NEGLIGIBLE for factor in (rate, samples, steps))
    if is_alike and trial.is_all_reduce and not others:
        return [*sentences, KEEP_ALL]

    sentences += others
    job = plain.trial.cell.job or JobSpec()
    if training.optimizer.kind != plain.trial.training.optimizer.kind:
        sentences.append("Tune the learning rate of that optimizer.")
    elif abs(rate - 1) < NEGLIGIBLE:
        sentences.append("Keep your learning rate.")
    else:
        is_searched = row.has_searched_rate and plain.has_searched_rate
        caveat = "" if is_searched else " No search chose this factor, so tune it."
        change = f", from {job.lr:.3g} to {rate * job.lr:.3g}" if job.lr else ""
        sentences.append(
            f"Multiply your peak learning rate by {rate:.3g}{change}.{caveat}"
        )
        schedule = training.optimizer.schedule
        if is_searched and (schedule.warmup or schedule.warmup_fraction):
            sentences.append(ASSUMPTIONS)
    sentences.append(_describe_decay(trial, training))
    sentences.append(_describe_length(samples, steps, margin, job))
    return sentences + _list_caveats(trial, training, plain)


def _describe_length(samples: float, steps: float, margin: float, job: JobSpec) -> str:
    """Return the new length of the training, given its two factors with `margin`."""
    length, epochs = f"on {samples:.3g} times your samples", ""
    if job.steps:
        length = f"for {max(1, steps * job.steps):,.0f} steps instead of {job.steps:,}"
        epochs = f" If you count epochs, multiply them by {samples:.3g}."
    safety = "Add a fifth to be surer of your old loss."
    if margin > 1:
        safety = f"This includes a safety margin of {100 * (margin - 1):.0f} %."
    return (
        f"Train {length}: multiply your schedule's total and warm-up steps by"
        f" {steps:.3g}, and run it to its end.{epochs} {safety}"
    )


def _choose_nearest_factor(factor: float, trial: TrialInfo, plain: TrialInfo) -> float:
    """Return the factor nearest to 1 between two rates that were about the best.

    The time is flat around the best rate, so the ratio of the two best ones is noise.
    """
    pairs = product((1.0, *trial.cell.close_rates), (1.0, *plain.cell.close_rates))
    factors = [factor * own / other for own, other in pairs]
    return min(factors, key=lambda factor: abs(log(factor)))


def _find_rate(trial: TrialInfo, training: AppliedTraining) -> float:
    """Return the rate with which a loop trains as a trial did; 1 if it is ignored."""
    optimizer = training.optimizer
    if optimizer.schedule.kind.endswith(OWN_RATE_SCHEDULERS):
        return 1.0
    if optimizer.raw_lr and trial.facts and "per-gradient-lr" in trial.facts.traits:
        return optimizer.lr * trial.workers  # a loop always divides by the workers
    return optimizer.lr


def _describe_decay(trial: TrialInfo, training: AppliedTraining) -> str:
    """Return the factor that the trial applied; plain DDP's is always 1."""
    rule = scaling_rule(
        trial.algorithm,
        "adamw",
        trial.workers,
        settings=trial.settings,
        facts=trial.facts,
    )
    is_scaled = trial.factors.get("optimizer.scaling") == "auto"
    is_scaled &= find_family(training.optimizer) == "adamw"
    if is_scaled and abs(rule.decay_factor - 1) >= NEGLIGIBLE:
        return f"Multiply your weight decay by {rule.decay_factor:.3g}."
    return "Keep your weight decay."


def _describe_other_settings(trial: TrialInfo, plain: TrialInfo) -> list[str]:
    """Return the optimizer's other settings, such as the momentum, that differ."""
    sentences = []
    for key, value in trial.factors.items():
        table, _, name = key.partition(".")
        if table != "optimizer" or name.partition(".")[0] in SCALED_KEYS:
            continue
        if (other := plain.factors.get(key)) != value:
            sentences.append(
                f"Set your optimizer's {name} to {value!r}; plain DDP had {other!r}."
            )
    return sentences


def _list_caveats(
    trial: TrialInfo, training: AppliedTraining, plain: ConfigSummary
) -> list[str]:
    sentences = []
    steps = plain.group.median(lambda run: run.target.steps)
    if steps and not trial.is_all_reduce:
        sentences.append(
            f"The speedup describes {steps:,.0f} steps of DDP. In a longer training, a"
            " rival's lead is usually smaller."
        )
    if not find_family(training.optimizer):  # only Adam's factors hold well
        is_larger = trial.accumulation > plain.trial.accumulation
        halving = ", then halve the batches per step" if is_larger else ""
        sentences.append(f"If the loss ends higher, lower the rate{halving}.")
    return sentences

"""The target, learning rate and budget that a cell applies, each with its source."""

from msgspec import structs

from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.analysis import labels
from dsgd_bench.config.cells.searches import BUDGET_MARGIN
from dsgd_bench.config.rate_scaling import find_training
from dsgd_bench.spec.trial import Trial

HEADINGS = {"rate": "learning rate, momentum", "budget": "budget", "target": "target"}

NOTES = (
    "The learning rate is the one that the workers applied. The CSV files have"
    " optimizer.lr, from which it follows by optimizer.scaling.",
    "A value that you write has priority, followed by our searches, the pilot and the"
    " default. With --critical-batch, the values are fitted to our searches.",
    "Writing the learning rate or the momentum gives the other its default. A written"
    " rate or budget is scaled from study.reference_ranks, and forms.grow_budget scales"
    " the budget with the accumulation.",
    f"A searched budget is {BUDGET_MARGIN} times as large if a written setting could"
    " slow the training.",
)


def describe_applied(trial: Trial, algorithm: Algorithm) -> dict[str, str]:
    """Return a text for each key of `Trial.origins`: "0.143, 0.88 (searched)"."""
    if not trial.origins:
        return {}
    optimizer = find_training(trial, algorithm).optimizer
    rate = f"{optimizer.lr:.4g}"
    if optimizer.kind == "sgd":
        rate += f", {optimizer.momentum:g}{' Nesterov' if optimizer.nesterov else ''}"
    limits = structs.asdict(trial.budget).items()
    values = {
        "rate": rate,
        "budget": ", ".join(f"{limit:,.10g} {unit}" for unit, limit in limits if limit),
        "target": labels.target_label(trial.measure) or "none",
    }
    origins: dict[str, str] = dict(trial.origins)
    if origins.get("budget") == "race":
        values["budget"] = "chosen for each seed"
    if origins.get("rate") == "searched" and trial.tuning is None:
        origins["rate"] = "searched with other settings"
    elif origins.get("rate") == "formula" and trial.tuning is None:
        origins["rate"] = "formula for other settings"
    return {key: f"{values[key]} ({origins[key]})" for key in values if key in origins}

"""The sweep's digits as a stand-in for a user's model: what their samples carry over.

The functions take a trial's settings by their dotted keys.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from dsgd_bench.analysis.labels import PARAMETERS_KEY
from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.config.cells.protocols import DILUTED
from dsgd_bench.io.phrases import join_names

Settings = Mapping[str, Any]

SAMPLE_FACTOR = 1.3
"""The factor by which another model's ratio of samples can differ from the digits'."""


def represents_model(trial: TrialInfo) -> bool:
    """Return whether the sweep's digits have a user's critical batch or model size."""
    settings = trial.factors
    has_digits = "protocol" in settings and settings.get("problem.kind") == "mlp"
    has_own_size = PARAMETERS_KEY in settings and not trial.cell.condition
    is_resized = has_digits and has_own_size and not settings.get("problem.file")
    return is_diluted(settings) or is_resized


def is_diluted(settings: Settings) -> bool:
    """Return whether a trial trains the diluted digits."""
    return bool(settings.get("problem.kind") == DILUTED.problem["kind"])


def name_critical_batches(trials: Iterable[Settings]) -> str:
    """Return "a critical batch of 800 at 8 per rank (100 ranks)", or ``""``."""
    batches = {
        (settings["problem.critical_batch"], settings["problem.model_batch"])
        for settings in filter(is_diluted, trials)
    }
    named = [
        f"{critical:,} at {own:,} per rank ({round(critical / own):,} ranks)"
        for critical, own in sorted(batches)
    ]
    return f"a critical batch of {join_names(named, 'or')}" if named else ""


def describe_dilution(trials: Sequence[Settings]) -> str:
    """Return the critical batches of the diluted digits, and what carries over."""
    if not (batches := name_critical_batches(trials)):
        return ""
    text = (
        f"Digits stand in for {batches}, so only the ratios of the times apply to your"
        " model. The throughput belongs to the cluster, whereas another model's samples"
        f" can differ by a factor of about {SAMPLE_FACTOR}, and by more with Adam;"
        " --workload trains yours."
    )
    if not all(x.get(PARAMETERS_KEY) for x in filter(is_diluted, trials)):
        text += " Give its size with --parameters and --gradient-time."
    return text

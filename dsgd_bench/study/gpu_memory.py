"""Comparison of a study's rows with the GPU memory that the pilot's first run found."""

from collections.abc import Callable, Sequence
from pathlib import Path

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.display_names import name_kind
from dsgd_bench.errors import ConfigError
from dsgd_bench.io.phrases import join_names
from dsgd_bench.spec.memory import GPU_CAPACITY_KEY, format_gib
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study import plan
from dsgd_bench.trace import reader
from dsgd_bench.trial.scoring.snapshot_budget import count_gpu_vectors

TOLERANCE_MODELS = 1
"""A row's smallest form may need this many models less than `count_gpu_vectors`."""


def name_row(trial: Trial) -> str:
    """Return the name of the algorithm of which a trial is a form."""
    kind = trial.algorithm.kind
    return name_kind(ALGORITHMS[kind].form_of or kind)


def check_rows(
    trials: Sequence[Trial], announce: Callable[[str], None], trace: Path
) -> None:
    """Warn of the rows that may not fit on the GPU of the run that wrote a `trace`.

    Raises
    ------
    ConfigError
        If no form of some row fits.
    """
    capacity = reader.read_provenance(trace)[0].get(GPU_CAPACITY_KEY)
    if not isinstance(capacity, int):
        return
    first = reader.open_trace(trace).trial  # it has fitted, whatever PyTorch caches
    capacity = max(capacity, count_gpu_vectors(first) * plan.model_bytes(first))
    least: dict[str, float] = {}
    most: dict[str, float] = {}
    for trial in trials:
        name, model_bytes = name_row(trial), plan.model_bytes(trial)
        needed = count_gpu_vectors(trial) * model_bytes
        certain = needed - TOLERANCE_MODELS * model_bytes
        least[name] = min(least.get(name, certain), certain)
        most[name] = max(most.get(name, needed), needed)

    def describe(names: list[str]) -> str:
        sizes = [f"{name} (up to {format_gib(most[name])})" for name in names]
        return (
            f"{join_names(sizes)} in the {format_gib(capacity)} that a rank's GPU has "
            "beside the activations"
        )

    if too_large := sorted(name for name in least if least[name] > capacity):
        raise ConfigError(
            f"there is no room for the vectors of {describe(too_large)}: select the "
            "other algorithms with --algorithms, or use a smaller --batch or larger "
            "GPUs; the pilot's first run is kept"
        )
    if doubtful := sorted(name for name in most if most[name] > capacity):
        announce(
            f"warning: there may be no room for the largest forms of "
            f"{describe(doubtful)}; a form that does not fit fails before it trains"
        )

"""The variants of the case ``gpu`` of ``bench loop``, and their table."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from dsgd_bench.algorithms import ALGORITHMS, OVERLAPPED_BASELINE
from dsgd_bench.analysis.stats.medians import median
from dsgd_bench.pytorch import gpu_memory
from dsgd_bench.spec.argument_types import MIB
from dsgd_bench.spec.model_size import DEFAULT_GPU, TRAINING_BYTES
from dsgd_bench.tools.bench.options import BenchmarkOptions
from dsgd_bench.tools.bench.output import OutputRow, fom, format_table, spread_columns
from dsgd_bench.tools.recommender.conditions import Conditions

PLAIN, DDP = "plain", "ddp"
"""Names of the rows of PyTorch without communication, and of DDP."""

SAMPLE_STEPS = 4
"""Steps in one sample and in the check, which contain one outer step of DiLoCo."""

ROUNDING_TOLERANCE, FIRST_ORDER_TOLERANCE = 1e-6, 1e-3
"""Allowed distance from DDP's model, relative to the distance that DDP has moved.

At a tiny learning rate, every variant's average takes DDP's steps up to second-order
terms. An update that is lost, repeated or torn is a first-order term."""

Predictor = Callable[[Conditions, str, Mapping[str, Any]], float]
"""Returns the predicted seconds per step of an algorithm with its settings."""


@dataclass(frozen=True)
class Variant:
    """An algorithm with its settings, and whether it overlaps the backward pass."""

    algorithm: str
    settings: Mapping[str, Any] = field(default_factory=dict)
    overlaps: bool = False

    @property
    def is_exact(self) -> bool:
        """Whether every rank's own model equals DDP's, apart from rounding."""
        return "identical" in ALGORITHMS[self.algorithm].traits

    @property
    def tolerance(self) -> float:
        """The largest relative distance from DDP's model that is correct."""
        return ROUNDING_TOLERANCE if self.is_exact else FIRST_ORDER_TOLERANCE

    def extra_models(self, ranks: int) -> float:
        """Return the predicted GPU memory beyond plain PyTorch's, in model sizes."""
        algorithm = ALGORITHMS[self.algorithm]
        peak = gpu_memory.peak_bytes(algorithm, algorithm.setup(self.settings, ranks))
        return (peak - TRAINING_BYTES) / gpu_memory.VECTOR_BYTES


VARIANTS = {
    "allreduce": Variant("allreduce"),
    "overlap": Variant("allreduce", overlaps=True),
    "adpsgd": Variant("adpsgd"),
    "dasgd": Variant("dasgd"),
    "sgp": Variant("sgp"),
    "diloco": Variant(
        "diloco", {"every": SAMPLE_STEPS, "outer_lr": 1.0, "outer_momentum": 0.0}
    ),
}
"""The variants, by their names on the command line."""


@dataclass(frozen=True)
class GpuResult:
    """The measurements of one row, each from the rank with the largest value.

    Attributes
    ----------
    seconds : list of float
        Seconds per step in each sample.
    peak_bytes : int
        Sum of the peaks of PyTorch's and CuPy's allocations.
    transport : str
        The path of the models or gradients.
    difference : float or None
        Relative distance from DDP's model; None if the row is not a variant.
    """

    seconds: list[float]
    peak_bytes: int
    transport: str
    difference: float | None = None


def describe_job(nodes: Sequence[str], profile: str, nbytes: int) -> Conditions:
    """Return the conditions of ranks on `nodes`, or raise `ConfigError`."""
    conditions = Conditions(
        len(nodes),
        profile,
        gpus_per_node=nodes.count(nodes[0]),
        ranks_per_worker="node" if len(set(nodes)) > 1 else 1,
        parameters=nbytes // gpu_memory.VECTOR_BYTES,
        precision="fp32",
        gpu_memory=int(DEFAULT_GPU.memory),  # so that any profile is one of GPUs
    )
    conditions.network()
    return conditions


def find_wrong(results: Mapping[str, GpuResult]) -> list[str]:
    """Return the variants whose models are too far from DDP's, or not finite."""
    return [
        name
        for name, result in results.items()
        if result.difference is not None
        and not result.difference <= VARIANTS[name].tolerance
    ]


def format_gpu_results(
    results: Mapping[str, GpuResult],
    conditions: Conditions,
    predict: Predictor | None,
    options: BenchmarkOptions,
) -> list[str]:
    """Return the table and its figures of merit."""
    rows: list[OutputRow] = []
    foms, wrong = [], find_wrong(results)
    for name, result in results.items():
        throughput = median(results[DDP].seconds) / median(result.seconds)
        row = {
            "Variant": name,
            "Step(ms)": f"{1e3 * median(result.seconds):.4g}",
            "Predicted(ms)": _format_predicted_time(name, conditions, predict),
            "Throughput": f"{throughput:.3f}",
            "Peak(MiB)": f"{result.peak_bytes / MIB:.1f}",
            "Predicted(MiB)": "-",
            "Transport": result.transport,
            "Difference": "-",
            "Check": "-",
        }
        if variant := VARIANTS.get(name):
            extra = variant.extra_models(conditions.ranks) * (conditions.bytes or 0)
            row["Predicted(MiB)"] = f"{(results[PLAIN].peak_bytes + extra) / MIB:.1f}"
            row["Difference"] = f"{result.difference:.1e}"
            row["Check"] = "FAILED" if name in wrong else "ok"
            foms.append(fom(f"loop_gpu_{name}_throughput", throughput, "1"))
        seconds, percentiles = result.seconds, options.percentiles
        rows.append(
            row | spread_columns("Step", seconds, percentiles, full=options.full)
        )
    return [*format_table(rows), *foms]


def _format_predicted_time(
    name: str, conditions: Conditions, predict: Predictor | None
) -> str:
    if name == PLAIN or predict is None:
        return "-"
    is_overlapped = name == DDP or VARIANTS[name].overlaps
    variant = Variant(OVERLAPPED_BASELINE) if is_overlapped else VARIANTS[name]
    return f"{1e3 * predict(conditions, variant.algorithm, variant.settings):.4g}"

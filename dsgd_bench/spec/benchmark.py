"""The record that marks a trial as part of a benchmark."""

import math
from typing import Any, Literal

from msgspec import Struct, structs

from dsgd_bench.spec.ranges import (
    LargePositiveInt,
    PositiveFloat,
    PositiveInt,
    PositiveSeconds,
    Seconds,
)

BENCHMARK, SIZE = "benchmark", "size"
"""The tables that make a study a benchmark."""

FIRST_MARKED_VERSION = 2
"""First version that ranks by predicted hours; version 1 ranks by throughput."""

OptimizerName = Literal["adamw", "sgd"]
"""The optimizers for which the benchmark advises."""

REPORT_FIELDS: dict[str, Any] = {
    "critical_batch": PositiveFloat,
    "max_batch": LargePositiveInt,
    "samples": PositiveFloat,
    "tokens": PositiveFloat,
    "global_batch": PositiveFloat,
    "optimizer": OptimizerName,
    "total_parameters": LargePositiveInt,
    "min_message_bits": Literal[16, 32],
}
"""The keys of ``[benchmark]`` that no measurement depends on, with their types.

A results folder keeps them for each model. A new one needs no field in `BenchmarkSpec`,
and reaches the analysis as ``benchmark.NAME`` in a run's factors; None is its default.
"""

TRIAL_REPORT_FIELDS = ("critical_batch", "max_batch", "samples")
"""The `REPORT_FIELDS` that every trial also stores."""

SLOW_LINK_FRACTION = 0.6
"""Bandwidth, relative to the median link's, below which a link is named."""

RATES_KEY = "link_rates"
"""Key of each rank's sender and measured bandwidth in the provenance of a trace."""

ALL_REDUCE_KEY = "all_reduce_seconds"
"""Key of the time of one blocking all-reduce of the model, in the same provenance."""

PILOT_CAUSE = "pilot"
"""The first word of the reason for which a trial of a row's weaker form is omitted."""

CONFIRMATION_LENGTH = 3
"""Typical time of one condition's confirmations, in multiples of its shortest trial. On
MPI, two take half of ``benchmark.config_seconds`` each, and a planned trial a third."""

EXCLUSION_KEY, WHOLE_MODELS_KEY = "markers_excluded", "reads_whole_models"
"""Keys in the same provenance: why a trial's gradients have no markers, and whether a
model whose parts disagree shows a fault."""


def rounds_to_settle(workers: int) -> int:
    """Return the steps per worker after which marked gradients give steady statistics.

    A gradient needs log2(workers) steps to reach all workers by gossip, and the first
    third of a trial does not count.
    """
    return max(9, math.ceil(3 * math.log2(workers)))


class BenchmarkSpec(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The definition under which a trial's result is comparable between machines.

    Attributes
    ----------
    version : int
        Version of the definition. Results of different versions are never compared.
    size : str
        The ``[size.NAME]`` table that supplies the model; ``--size`` sets this key.
    gradients : str
        ``computed`` runs the model on synthetic data, and ``emulated`` waits for a
        published gradient time instead. ``auto`` computes them if PyTorch can use a
        GPU, or if the size has no published time.
    model : str
        Name of the model in the answer.
    source : str
        Origin of the emulated gradient time, for the answer.
    round_seconds : float
        An algorithm is omitted if one round of its traffic would take longer than this.
    config_seconds : float
        Time limit for the three repeats of a configuration, within which its trials are
        lengthened beyond their budget; 0 to keep the budget.
    critical_batch : float, optional
        Global batch at which all-reduce needs twice the least samples to reach the
        target; by default that of the size's model, or assumed from the length of your
        run. It counts tokens with `tokens`, and affects only the predicted hours.
    max_batch : int, optional
        Largest global batch, in samples, that the advice may reach by accumulating
        gradients. The default is 67,840 for ResNet-50, where its published runs end,
        and otherwise four critical batches.
    samples : float, optional
        Samples that all-reduce needs to reach the target with a small batch. Without
        them, the times of your own model are relative to all-reduce.
    modified : tuple of str
        The settings that depart from the run rules; filled in when the study is read.
    """

    version: PositiveInt
    size: str
    gradients: Literal["auto", "computed", "emulated"] = "auto"
    model: str = ""
    source: str = ""
    round_seconds: PositiveSeconds = 2.0
    modified: tuple[str, ...] = ()
    critical_batch: PositiveFloat | None = None
    config_seconds: Seconds = 0.0
    max_batch: LargePositiveInt | None = None
    samples: PositiveFloat | None = None

    @property
    def definition(self) -> "BenchmarkSpec":
        """The record without the `REPORT_FIELDS`."""
        return structs.replace(self, **dict.fromkeys(TRIAL_REPORT_FIELDS))

    @property
    def marks_gradients(self) -> bool:
        """Whether gradients carry markers, from which hours are predicted."""
        return self.version >= FIRST_MARKED_VERSION

    @property
    def lengthens(self) -> bool:
        """Whether a trial may outlast its budget; never one that the user has set."""
        is_set = any(change.startswith("study.budget") for change in self.modified)
        return bool(self.config_seconds) and not is_set

"""The `Plan`: the one description of a run that is timed, checked and printed."""

from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from dsgd_bench.algorithms import ALGORITHMS, OVERLAPPED_BASELINE, support
from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.algorithms.facts import Setup
from dsgd_bench.analysis.comparison import REFERENCE
from dsgd_bench.fabric.base import GROUP_BUCKETS
from dsgd_bench.pytorch import gpu_memory
from dsgd_bench.spec.model_size import Precision
from dsgd_bench.tools.recommender.prediction.candidates import (
    AlgorithmChoice,
    is_baseline,
)
from dsgd_bench.tools.recommender.prediction.layout import Model, WorkerLayout
from dsgd_bench.tools.recommender.prediction.run_length import RankBatch
from dsgd_bench.tools.sample_factors.entries import complete_settings, method_of

TORCH_DTYPES = {"bfloat16": "bfloat16", "fp16": "float16", "fp32": "float32"}


@dataclass(frozen=True)
class PlanMethod:
    """An algorithm in a layout: everything about a plan but its batch.

    Attributes
    ----------
    overlaps : bool
        Whether an all-reduce overlaps with the backward pass, in `GROUP_BUCKETS`.
    """

    candidate: AlgorithmChoice
    layout: WorkerLayout
    model: Model
    overlaps: bool = False

    @property
    def is_baseline(self) -> bool:
        """Whether plain PyTorch runs it, without `DistributedOptimizer`."""
        return is_baseline(self.candidate.kind)

    @property
    def balances(self) -> bool:
        """Whether each global batch is divided by the ranks' speeds."""
        return ALGORITHMS[self.candidate.kind].balances

    @property
    def is_all_reduce(self) -> bool:
        """Whether it is AllReduce-SGD, with equal or balanced shares."""
        return self.is_baseline or self.balances

    @cached_property
    def exchange(self) -> AlgorithmChoice:
        """The algorithm that communicates; balancing is the job of the sampler."""
        if self.overlaps:
            return AlgorithmChoice(OVERLAPPED_BASELINE, {"buckets": GROUP_BUCKETS})
        return AlgorithmChoice(REFERENCE) if self.balances else self.candidate

    @cached_property
    def algorithm(self) -> Algorithm:
        """The facts of `exchange`."""
        return ALGORITHMS[self.exchange.kind]

    @cached_property
    def setup(self) -> Setup:
        """The configuration of `exchange` on these workers."""
        return self.algorithm.setup(self.exchange.settings, self.layout.workers)

    @property
    def computing_ranks(self) -> int:
        """Number of ranks that are not part of a server."""
        return self.setup.workers * self.layout.ranks_per_worker

    @cached_property
    def precision(self) -> Precision:
        """The format between workers, before any codec."""
        is_possible = not self.algorithm.why_not_sixteen_bit(self.exchange.settings)
        return self.model.precision if is_possible else "fp32"

    @property
    def settings(self) -> dict[str, Any]:
        """The candidate's settings for a study; even a default period is stated."""
        period = {"every": self.setup.every} if self.setup.every > 1 else {}
        return {**period, **self.candidate.settings}

    @property
    def loop_settings(self) -> dict[str, Any]:
        """The algorithm's keyword arguments for `DistributedOptimizer`."""
        settings = dict(self.exchange.settings) if self.is_all_reduce else self.settings
        if self.precision != "fp32":
            settings["communication_dtype"] = TORCH_DTYPES[self.precision]
        return settings

    @cached_property
    def state_bytes(self) -> float:
        """A worker's GPU memory before sharding, which must fit beside activations."""
        if self.is_baseline:
            return self.model.state_bytes()
        setup = self.algorithm.setup(self.loop_settings, self.layout.workers)
        peak = gpu_memory.peak_bytes(
            self.algorithm, setup, is_replicated=self.layout.is_replicated
        )
        return self.model.state_bytes(peak)

    @property
    def transient_bytes(self) -> float:
        """PyTorch's copy of the gradient, which peaks while there are no activations.

        DDP rebuilds its buckets after the first step. HSDP keeps the 16-bit buffers of
        its all-reduces until the backward pass ends.
        """
        if not self.is_baseline:
            return 0.0
        is_rounded = self.precision != "fp32"
        vectors = {"DDP": 1.0, "HSDP": 0.5 * is_rounded, "FSDP": 0.0}[self.wrapper]
        return vectors * gpu_memory.VECTOR_BYTES * self.model.trainable

    def why_unsupported(self, *, clips: bool = False) -> str:
        """Return why `DistributedOptimizer` rejects it; empty if it does not."""
        if self.is_baseline:
            return ""
        layout = support.LoopLayout(
            **self.layout._asdict(), overlap_backward=self.overlaps, clips=clips
        )
        refusal = support.why_unsupported(self.algorithm, self.loop_settings, layout)
        return refusal.reason if refusal else ""

    @cached_property
    def why_only_in_studies(self) -> str:
        """The reason why a training loop cannot run it in any layout; else empty."""
        plain = replace(self, layout=WorkerLayout(self.layout.workers))
        return "" if self.is_all_reduce else plain.why_unsupported()

    @property
    def name(self) -> str:
        """The algorithm with the settings that decide its timing."""
        if self.is_baseline:
            return f"all-reduce ({self.wrapper})"
        if self.balances:
            return self.candidate.kind
        settings = self.loop_settings
        complete = complete_settings(self.algorithm, self.candidate.settings)
        shown = {"every", "density", "r", *method_of(self.algorithm, complete, 2)}
        if self.algorithm.compression == "low-rank":
            settings["r"] = complete["r"]
        parts = (
            value if isinstance(value, str) else f"{key} {value}"
            for key, value in settings.items()
            if key in shown and key != "alpha"
        )
        return ", ".join((self.candidate.kind, *parts))

    @property
    def wrapper(self) -> str:
        """PyTorch's name for AllReduce-SGD in this layout."""
        if not self.layout.is_sharded:
            return "DDP"
        return "FSDP" if self.layout.workers == 1 else "HSDP"


@dataclass(frozen=True)
class Plan:
    """A run: the algorithm, its settings, layout and precision, and the batch.

    It uses the fastest nodes of the machine; see `Cluster.unused`.
    """

    method: PlanMethod
    batch: RankBatch

    @property
    def layout(self) -> WorkerLayout:
        """The workers."""
        return self.method.layout

    @property
    def global_batch(self) -> int:
        """Tokens of all ranks in one step."""
        return self.batch.tokens * self.method.computing_ranks

    @property
    def memory_bytes(self) -> float:
        """Peak memory per GPU, without activations."""
        method = self.method
        return (method.state_bytes + method.transient_bytes) / self.layout.shards

"""The length of a training run, and the batches among which a plan can choose."""

import math
from dataclasses import dataclass
from functools import lru_cache
from typing import NamedTuple

from dsgd_bench.spec.model_size import TOKENS_PER_GPU
from dsgd_bench.tools.recommender.conditions import (
    Conditions,
    has_estimated_gradient_time,
)
from dsgd_bench.tools.recommender.prediction.layout import known_gpu
from dsgd_bench.tools.sample_factors import batch_law

TOKENS_PER_PARAMETER = 20
"""The default length of a run, which is compute-optimal by Chinchilla's law."""

MIN_SEQUENCE_TOKENS, MAX_SEQUENCE_TOKENS = 8, 1024
"""Limits on the assumed length of a sequence, the unit in which batches are shared."""

MICRO_BATCH_SEQUENCES = TOKENS_PER_GPU // MAX_SEQUENCE_TOKENS

BATCH_TOLERANCE = 0.07
"""Fraction by which rounding to whole sequences may change a fixed global batch."""


class RankBatch(NamedTuple):
    """The work of one rank in a step: `accumulation` micro-batches of `sequences`."""

    sequence_tokens: int
    sequences: int
    accumulation: int

    @property
    def tokens(self) -> int:
        """Tokens of one rank in a step."""
        return self.sequence_tokens * self.sequences * self.accumulation


@dataclass(frozen=True)
class RunLength:
    """The work that AllReduce-SGD has to do.

    Attributes
    ----------
    tokens : int or None
        Tokens of the whole run with a small batch; None if they are unknown.
    fixed_batch : int or None
        Tokens of all ranks in one step; None if the batch is searched.
    sequence_tokens, max_sequences : int
        Length of a sequence, and the most sequences in a micro-batch.
    seconds_per_token : float
        Compute time on one rank of full speed.
    """

    tokens: int | None
    fixed_batch: int | None
    sequence_tokens: int
    max_sequences: int
    seconds_per_token: float

    @property
    def critical_batch(self) -> float:
        """The batch at which a run needs twice the tokens of one with a small batch."""
        return batch_law.critical_batch(self.tokens or math.inf)

    def batch_factor(self, global_batch: float, error: float = 1.0) -> float:
        """Return a batch's cost in tokens; `error` scales the critical batch size."""
        return 1 + global_batch / (error * self.critical_batch)

    def steps(self, global_batch: float) -> float:
        """Return the steps of AllReduce-SGD; infinite if the tokens are unknown."""
        return (
            (self.tokens or math.inf) * self.batch_factor(global_batch) / global_batch
        )


def run_length(conditions: Conditions) -> RunLength:
    """Return the run's length, with defaults for what `conditions` leave open.

    Without a number of tokens, the cost of another batch is unknown, so it stays fixed.
    """
    default = conditions.parameters and TOKENS_PER_PARAMETER * conditions.parameters
    tokens = conditions.tokens or default
    batch = conditions.global_batch or TOKENS_PER_GPU * conditions.ranks
    per_rank = batch / conditions.ranks
    length = 2 ** math.floor(math.log2(per_rank / MICRO_BATCH_SEQUENCES))
    length = min(max(length, MIN_SEQUENCE_TOKENS), MAX_SEQUENCE_TOKENS)
    is_gpu = known_gpu(conditions) or has_estimated_gradient_time(conditions)
    return RunLength(
        tokens,
        batch if conditions.global_batch or not tokens else None,
        length,
        math.ceil((TOKENS_PER_GPU if is_gpu else per_rank) / length),
        conditions.gradient_seconds / per_rank,
    )


@lru_cache(maxsize=1024)
def list_batches(length: RunLength, ranks: int) -> tuple[RankBatch, ...]:
    """Return the batches for `ranks` ranks; none if they cannot share a fixed one."""
    unit = ranks * length.sequence_tokens
    if length.fixed_batch:
        batch = _nearest_batch(length, length.fixed_batch / unit)
        error = abs(batch.tokens * ranks / length.fixed_batch - 1)
        return (batch,) if error <= BATCH_TOLERANCE else ()
    most = max(2, batch_law.MAX_RELATIVE_BATCH * length.critical_batch / unit)
    counts = (n << shift for shift in range(int(most).bit_length()) for n in (2, 3))
    return tuple(_nearest_batch(length, count) for count in counts if count <= most)


def _nearest_batch(length: RunLength, sequences: float) -> RankBatch:
    """Return the batch of about `sequences` per rank, in few micro-batches."""
    fewest = math.ceil(sequences / length.max_sequences)
    batches = (
        RankBatch(length.sequence_tokens, max(1, round(sequences / count)), count)
        for count in range(fewest, fewest + MICRO_BATCH_SEQUENCES)
    )
    return min(batches, key=lambda b: abs(b.sequences * b.accumulation - sequences))

"""The batch sizes of a rank, which are warmed up before the clock starts."""

from collections.abc import Collection
from typing import Protocol, cast

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.exchanges.collective.batch_shares import MAX_FIXED_BATCHES, divide_batch
from dsgd_bench.problems import Problem
from dsgd_bench.problems.base import extras_of
from dsgd_bench.slowdowns import Slowdown
from dsgd_bench.slowdowns.facts import slowdown_facts
from dsgd_bench.spec.trial import Trial

FURTHER_SIZES_BYTES = 2**26
"""Most memory in which a built-in network keeps the buffers of unexpected sizes."""


class Autotuned(Protocol):
    """A problem whose convolutions run in cuDNN."""

    def autotune_for(self, batch_sizes: Collection[int]) -> None:
        """Let cuDNN time its kernels in the first gradient of each of these sizes."""


def expected_batch_sizes(trial: Trial, rank: int, problem: Problem) -> list[int]:
    """Return the sizes that an MPI rank's batches should have, the largest first.

    With a lasting straggler, a balanced share depends on the fixed part of a gradient's
    time, which the balancer estimates during the run. These are the shares for all its
    estimates, and one sample more or less for timing noise.
    """
    batch, facts = trial.rank_batch, slowdown_facts(trial)
    if not ALGORITHMS[trial.algorithm.kind].balances or facts.random or not facts.slows:
        return [batch]
    speeds = [
        1 / Slowdown(trial.slowdown, seed=trial.seed, rank=each).factor(0)
        for each in range(trial.mpi_ranks)
    ]
    total = batch * trial.mpi_ranks
    if trial.algorithm.settings.get("drop_stragglers"):
        share = total // (trial.mpi_ranks - len(set(facts.named)))
        return [batch] if trial.compute.keep_batch else [share + 1, share]
    least = min(extras_of(problem).least_batch(), batch)
    most = total - least * (trial.mpi_ranks - 1)
    limit = min(trial.algorithm.settings.get("max_batch") or most, most)
    shares = [
        divide_batch(total, speeds, limit, fixed, least)[rank]
        for fixed in (0.0, MAX_FIXED_BATCHES * batch)
    ]
    sizes = range(max(least, min(shares) - 1), min(limit, max(shares) + 1) + 1)
    return sorted({batch, *sizes}, reverse=True)


def list_further_batch_sizes(trial: Trial, rank: int, problem: Problem) -> list[int]:
    """Return the other sizes that balancing may choose, the likeliest first.

    Random delays or an uneven cluster can lead to any share. It exceeds twice the batch
    only if most ranks are slow.
    """
    settings, batch = trial.algorithm.settings, trial.rank_batch
    if not ALGORITHMS[trial.algorithm.kind].balances or settings.get("drop_stragglers"):
        return []
    if trial.problem.kind == "message":  # it does not compute
        return []
    expected = expected_batch_sizes(trial, rank, problem)
    least = min(extras_of(problem).least_batch(), batch)
    pooled = trial.compute.accumulation if trial.compute.balance_steps else 1
    most = batch * trial.mpi_ranks - least * (trial.mpi_ranks - 1) // pooled
    most = min(most, settings.get("max_batch") or most, max(2 * batch, *expected))
    further = set(range(least, most + 1)) - set(expected)
    sizes = sorted(further, key=lambda size: min(abs(size - x) for x in expected))
    if work_bytes := getattr(
        problem, "work_bytes", None
    ):  # it keeps them for each size
        return sizes[: FURTHER_SIZES_BYTES // max(1, work_bytes(most))]
    return sizes


def enable_autotuning(problem: Problem, trial: Trial, rank: int) -> None:
    """Autotune for the expected batch sizes, in mixed precision or as a script did."""
    is_mixed = trial.compute.precision == "mixed"
    if is_mixed or extras_of(problem).workload_settings.autotunes:
        sizes = expected_batch_sizes(trial, rank, problem)
        cast(Autotuned, problem).autotune_for(sizes)

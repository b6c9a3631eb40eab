"""Warnings about the progress that a restart has lost, repeated or restored."""

from collections.abc import Iterator, Sequence

from dsgd_bench.pytorch.checkpoints.state import RESET, RankState
from dsgd_bench.pytorch.driver.worker import NEIGHBOR_DRAWS
from dsgd_bench.pytorch.elastic.merging import Merger
from dsgd_bench.pytorch.elastic.run_register import (
    AMBIGUOUS,
    NOT_KEPT,
    History,
    RunEntry,
)


def describe_fresh_start(history: History, loaded: Sequence[int]) -> Iterator[str]:
    """Yield the warnings of a run whose ranks have `loaded` steps from a checkpoint."""
    # Under an asynchronous algorithm, the fastest rank may be one that lost nothing.
    taken = sorted((entry.steps for entry in history.before), reverse=True)
    pairs = zip(taken, sorted(loaded, reverse=True), strict=False)
    reached, steps = next(((a, b) for a, b in pairs if a > b), (0, max(loaded)))
    start = f"the checkpoint at step {steps}" if any(loaded) else "step 0"
    if history.before:
        last = max(history.before, key=lambda each: each.steps)
        remedy = "to lose less, save checkpoints more often"
        if last.obstacle == AMBIGUOUS:
            remedy = "to keep their states, give each run its own arguments"
        if reached:
            yield (
                f"training had reached step {reached} before the restart, but "
                f"{last.obstacle or NOT_KEPT}: it resumes from {start}; {remedy}"
            )
        elif last.obstacle == AMBIGUOUS and last.steps and not last.is_finished:
            yield (  # the checkpoint may be that of an earlier run
                f"a run had reached step {last.steps} before the restart, but "
                f"{AMBIGUOUS}: each resumes from its own checkpoint, if any; {remedy}"
            )
    elif history.others:
        other = history.others[-1]
        yield (
            f"this run starts from {start}, because {other}, which was interrupted at "
            f"step {other.steps}, had other arguments or hyperparameters: if it is the "
            "same run, keep them equal in every restart"
        )


def describe_resumption(
    history: History, run: RunEntry, merger: Merger, state: RankState
) -> Iterator[str]:
    """Yield the warnings of a `run` that continues from a `state` in memory."""
    leader, last = merger.leader, max(history.before, key=lambda each: each.steps)
    if last.attempt != leader.attempt and last.steps > leader.steps:
        yield (
            f"other nodes had reached step {last.steps} before the restart, but their "
            f"steps after {leader.steps} are lost"
        )
    if last.command != run.command:
        yield (
            f"{run} continues {last}, which the restart has interrupted: if they are "
            "different runs, start each with a torchrun of its own"
        )
    if all(each.is_finished for each in history.before):
        yield (
            f"{last} had finished before the restart, so its result is restored: if "
            "this is another run, give it other arguments"
        )
    elif (epoch := merger.ended_epoch()) is not None:
        yield (
            f"the failure came after the last step of epoch {epoch}, so the script's "
            "validation or checkpoint for that epoch may be missing"
        )
    samples = merger.repeated_samples()
    repeated = [f"up to {samples} samples"] * bool(samples)
    if merger.may_repeat_later_samples:
        repeated.append("any batches that a lost rank took after the survivors' last")
    if repeated:
        yield (
            f"{' and '.join(repeated)} are trained on again, because their steps may "
            "not have reached a surviving rank"
        )
    if run.size == 1 and (names := state.arrays.keys() - {RESET, NEIGHBOR_DRAWS}):
        yield (
            "a single rank trains as plain PyTorch, so it drops the algorithm's "
            + " and ".join(sorted(names))
        )

"""The ranks that share an evaluation, and the stop of a long evaluation."""

import time
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, zip_longest
from typing import Any, TypeVar

from dsgd_bench.problems.sharing import EvaluationStoppedError, OtherRankFailedError

T = TypeVar("T")

ROUND_SECONDS = 2.0
"""Seconds for which ranks evaluate before they meet; a shorter evaluation is never
stopped."""

_NO_RESULT: Any = object()


class RankTeam:
    """`Team` of ranks that meet regularly to check for a stop or an error.

    Each meeting also shows the watchdog that the job makes progress.

    Parameters
    ----------
    gather : callable
        All-gathers a value over the ranks.
    stop : callable, optional
        Returns whether this rank requests a stop.
    """

    def __init__(
        self,
        rank: int,
        size: int,
        gather: Callable[[object], list[Any]],
        stop: Callable[[], bool] | None = None,
    ) -> None:
        self.share = slice(rank, None, size)
        self._gather, self._stop = gather, stop or (lambda: False)

    def collect(self, results: Iterable[T]) -> list[T]:
        remaining, own = iter(results), list[T]()
        while True:
            error, is_done = None, False
            try:
                is_done = _work_for_one_round(remaining, own)
            except Exception as raised:  # noqa: BLE001 (the others must stop waiting)
                error = raised
            states = self._gather((is_done, error is not None, self._stop()))
            done, failed, stopping = zip(*states, strict=True)
            if any(failed):
                raise error or OtherRankFailedError
            if all(done):
                break
            if any(stopping):
                raise EvaluationStoppedError
        rounds = zip_longest(*self._gather(own), fillvalue=_NO_RESULT)
        return [each for each in chain.from_iterable(rounds) if each is not _NO_RESULT]


class StopCheck:
    """A collective call that ends a long evaluation of snapshots if a stop is due."""

    def __init__(
        self, gather: Callable[[object], list[Any]], stop: Callable[[], bool] | None
    ) -> None:
        self._gather, self._stop = gather, stop or (lambda: False)
        self._earliest = time.monotonic() + ROUND_SECONDS

    def __call__(self) -> None:
        """Raise `EvaluationStoppedError` on all ranks, or on none."""
        if any(self._gather(time.monotonic() >= self._earliest and self._stop())):
            raise EvaluationStoppedError


def _work_for_one_round(remaining: Iterator[T], results: list[T]) -> bool:
    """Move items to `results` for `ROUND_SECONDS`; return whether none is left."""
    end = time.monotonic() + ROUND_SECONDS
    for result in remaining:
        results.append(result)
        if time.monotonic() >= end:
            return False
    return True

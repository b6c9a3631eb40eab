"""One configuration's final validation loss: a search, then runs on fresh seeds."""

import math
import statistics
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace

from msgspec import structs

from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.tuned import with_settings
from dsgd_bench.config.validation.checks import check_trial
from dsgd_bench.errors import LaunchError, StoppedError, TraceError
from dsgd_bench.io import printing
from dsgd_bench.plugins import loader
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.progress import LOG_INTERVAL_SECONDS
from dsgd_bench.tools.sample_factors import runs
from dsgd_bench.tools.sample_factors.runs import FinalRun
from dsgd_bench.tools.tuning.run_log import RunLog
from dsgd_bench.tools.tuning.search import LR, RunResult, Search, Settings
from dsgd_bench.tools.tuning.tasks import SearchTask
from dsgd_bench.tools.tuning.tuner import Tuner

STRIDE = 1.0
"""The search moves by factors of 2, so that even a few trials end near the optimum."""

BLOW_UP_FACTOR = 2.0
"""Rise of the training loss at which a search counts a run as diverged."""


@dataclass(frozen=True)
class TunedResult:
    """The result of one search, and of the runs with its choice.

    Attributes
    ----------
    runs : tuple of FinalRun
        One run per fresh seed, up to the first that diverged.
    search_loss : float
        Mean loss of the choice on the search's seeds; infinite if all trials diverged.
    trials : int
        Number of settings that the search tried.
    at_edge : tuple of str
        Settings whose chosen value is at the edge of the values that were tried.
    error : str
        The reason if the algorithm could not be run.
    raised : str
        The first exception of a run that the search counted as divergence.
    """

    trial: Trial
    runs: tuple[FinalRun, ...] = ()
    search_loss: float = math.inf
    trials: int = 0
    at_edge: tuple[str, ...] = ()
    error: str = ""
    raised: str = ""

    @property
    def losses(self) -> list[float]:
        """The loss on every fresh seed; empty unless all of them are finite."""
        losses = [run.loss for run in self.runs if run.loss is not None]
        return losses if len(losses) == len(self.runs) else []

    @property
    def samples(self) -> float:
        """The mean number of samples in a run."""
        return statistics.fmean(run.samples for run in self.runs)

    @property
    def failure(self) -> str:
        """Why there are no `losses`, and what to do about it; empty if there are."""
        if self.error:
            return f"failed: {self.error}"
        if not self.runs:
            return (
                f"diverged in all {self.trials} trials: check the problem's data and "
                "gradient, or lower optimizer.lr"
            )
        if not self.losses:
            return (
                "diverged on a fresh seed with its best settings: raise tune.seeds, or "
                "set optimizer.clip"
            )
        return ""


def measure(task: SearchTask, tuner: Tuner, *, silent: bool = True) -> TunedResult:
    """Tune a task for its final loss, and run it on the tuner's `study_seeds`.

    Raises
    ------
    TraceError
        If the log cannot be read or written.
    StoppedError
        If a run on MPI is stopped.
    """
    loader.trust(task.trial.sources)
    trainer = _Trainer(task, tuner, silent=silent)
    search = Search(task.ranges, trainer.compete, tuner.options.trials, 1, STRIDE)
    try:
        best = search.run(task.starts)
        result = TunedResult(
            with_settings(task.trial, best.settings), trials=len(search.tried)
        )
        if not trainer.best:
            return replace(result, error=trainer.error)
        return replace(
            result,
            runs=trainer.run_fresh_seeds(best.settings),
            search_loss=_mean_loss(trainer.best),
            at_edge=_unbracketed(search),
            raised=trainer.error,
        )
    except (TraceError, StoppedError):
        raise
    except Exception as error:  # noqa: BLE001 (other searches do not depend on it)
        return TunedResult(task.trial, error=loader.describe_failure(error))


def _unbracketed(search: Search) -> tuple[str, ...]:
    """Return the settings that may have a better value beyond those tried."""
    keys = search.at_edge
    if LR in search.best.settings and LR not in keys:
        rates = [candidate.settings[LR] for candidate in search.tried]
        keys += [LR] * (search.best.settings[LR] in (min(rates), max(rates)))
    return tuple(keys)


class _Trainer:
    """The runs of one measurement, which resume from its log.

    Attributes
    ----------
    best : list of FinalRun
        The runs of the best candidate so far, on all seeds of the search.
    error : str
        The first exception with which a candidate ended.
    """

    def __init__(self, task: SearchTask, tuner: Tuner, *, silent: bool) -> None:
        self._task, self._tuner = task, tuner
        path = tuner.folder / f"final-loss-{trial_id(task.trial)}.jsonl"
        self._log = RunLog[FinalRun](path, FinalRun)
        self._count, self._reported = 0, math.inf if silent else time.monotonic()
        self.best: list[FinalRun] = []
        self.error = ""

    def compete(self, settings: Settings, _index: int, _limit: float) -> RunResult:
        """Run a candidate on the search's seeds while it leads; see `search.Train`.

        There is no target, so the search ranks by the gap, which is the loss.
        """
        finished: list[FinalRun] = []
        for index in range(self._tuner.options.seeds):
            rival = self.best[index].history if self.best else ()
            try:
                run = self._run(settings, self._tuner.first_seed + index, rival)
            except (TraceError, LaunchError, MemoryError):
                raise
            except Exception as error:  # noqa: BLE001 (it may be due to the settings)
                self.error = self.error or loader.describe_failure(error)
                return RunResult(None, None)
            finished.append(run)
            is_behind = _mean_loss(finished) >= _mean_loss(self.best[: index + 1])
            if is_behind or _has_blown_up(run.history):
                return RunResult(None, None)
        self.best = finished
        return RunResult(None, _mean_loss(finished))

    def run_fresh_seeds(self, settings: Settings) -> tuple[FinalRun, ...]:
        """Run the choice on the study's seeds, up to the first that diverges."""
        finished = []
        for seed in self._tuner.study_seeds:
            finished.append(self._run(settings, seed))
            if finished[-1].loss is None:
                break
        return tuple(finished)

    def _run(
        self, settings: Settings, seed: int, rival: Sequence[float] = ()
    ) -> FinalRun:
        trial = structs.replace(with_settings(self._task.trial, settings), seed=seed)
        check_trial(trial)
        run = self._log.result(
            trial,
            math.inf,
            settings,
            lambda *_: runs.run_to_end(self._tuner.backend, trial, rival),
        )
        self._count += 1
        if time.monotonic() > self._reported + LOG_INTERVAL_SECONDS:
            self._reported, most = time.monotonic(), most_runs(self._tuner)
            printing.print_stderr(
                f"{self._task.label}: {self._count} of at most {most} runs done"
            )
        return run


def most_runs(tuner: Tuner) -> int:
    """Return the largest number of runs that one measurement can need."""
    return tuner.options.trials * tuner.options.seeds + len(tuner.study_seeds)


def _has_blown_up(history: Sequence[float]) -> bool:
    """Return whether the training loss has ended far above its start, although finite.

    As a rival, such a run would stop every smaller learning rate with its early lead.
    """
    if len(history) < 2:
        return False
    return history[-1] > BLOW_UP_FACTOR * max(history[0], min(history[1:])) > 0


def _mean_loss(finished: Sequence[FinalRun]) -> float:
    losses = [math.inf if run.loss is None else run.loss for run in finished]
    return sum(losses) / len(losses) if losses else math.inf

"""Saving of the model that met the target and of the final model.

A model is written when it is evaluated, by the rank that evaluates it. The file
therefore holds exactly the evaluated model, and no copy is kept in memory.

Only the merged trace shows whether the average model or the median worker's model
determines the time to target. The earliest model of each kind that meets the target is
written as a candidate, and `publish` selects one of them.
"""

import shutil
from pathlib import Path
from typing import Literal, get_args

from dsgd_bench.arrays import Array
from dsgd_bench.errors import TraceError
from dsgd_bench.io import files
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.problems import Problem, model_files
from dsgd_bench.trace.reader import open_trace

Candidate = Literal["average", "worker", "final"]
"""The average model or the median worker's model at the target, or the final model."""


class ModelSaver:
    """Writes the models of one trial to its folder.

    Parameters
    ----------
    lasting : bool
        Whether candidates are kept with the checkpoints, because a resumed run will not
        evaluate their models again.
    """

    def __init__(
        self, problem: Problem, folder: Path, *, lasting: bool = False
    ) -> None:
        self._problem, self._folder = problem, TrialFolder(folder)
        self._candidates = self._folder.progress if lasting else folder
        self._lasting = lasting
        self._suffix = model_files.suffix(problem)
        self._earliest: dict[Candidate, int] = {
            candidate: -1
            for candidate in get_args(Candidate)
            if lasting and self._path(candidate).is_file()
        }

    def offer(self, candidate: Candidate, point: int, x: Array | None) -> None:
        """Write a model, unless one from an earlier evaluation point is written.

        Every rank must call this; `x` is None on all ranks but the one that writes.

        Raises
        ------
        TraceError
            If the file cannot be written.
        """
        if point >= self._earliest.get(candidate, point + 1):
            return
        self._earliest[candidate] = point
        if x is None:
            return
        try:
            self._candidates.mkdir(exist_ok=True)
            with files.atomic_replace(self._path(candidate)) as scratch:
                model_files.write(self._problem, x, scratch)
        except OSError as error:
            raise self._write_error(error) from None

    def publish(self) -> None:
        """Give the files their final names; call this once, after the trace is written.

        Raises
        ------
        TraceError
            If a file cannot be renamed.
        """
        result = open_trace(self._folder.trace).time_to_target
        rule = result.rule if result else None
        by_worker = rule == "median-worker" and "worker" in self._earliest
        transfer = shutil.copyfile if self._lasting else Path.replace
        try:
            if rule is not None:
                target = self._folder.model("target", self._suffix)
                transfer(self._path("worker" if by_worker else "average"), target)
            transfer(self._path("final"), self._folder.model("final", self._suffix))
            for candidate in () if self._lasting else self._earliest:
                self._path(candidate).unlink(missing_ok=True)
        except OSError as error:
            raise self._write_error(error) from None

    def _path(self, candidate: Candidate) -> Path:
        return self._candidates / f".model-{candidate}"

    def _write_error(self, error: OSError) -> TraceError:
        return TraceError(
            f"cannot save a model in {self._folder} ({error.strerror or error}): free "
            "some space there, or choose another --results folder"
        )

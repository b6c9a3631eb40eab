"""Recording of a user's own training loop as a trial folder that reports can read."""

import itertools
import os
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

from msgspec import Struct, structs

from dsgd_bench import trace
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.plugin_facts import evaluate_plugin_facts
from dsgd_bench.errors import TraceError
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.preflight import PreflightResult
from dsgd_bench.host import environment, provenance
from dsgd_bench.io import printing
from dsgd_bench.io.trial_folder import TrialFolder, shard_path
from dsgd_bench.pytorch.job import user_loop
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.source import PluginSource
from dsgd_bench.spec.trial import (
    USER_LOOP,
    AlgorithmSpec,
    BudgetSpec,
    ProblemSpec,
    Trial,
)
from dsgd_bench.study.ranks import rank_process
from dsgd_bench.trace import revision
from dsgd_bench.trace.evaluations import Evaluations
from dsgd_bench.trace.merging import mark_finished

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

REMEDY = "set trace= to a writable folder that all ranks share"


class _LoopShardWriter(trace.ShardWriter):
    """A shard writer that stops recording, and not the training, if a write fails."""

    remedy = REMEDY
    failure = ""

    def _write_rows(self) -> None:
        if not self.failure:
            try:
                super()._write_rows()
                return
            except OSError as error:
                self.failure = self._error_message(error)
                TrialFolder(self._path.parent).fail(self.failure)
                printing.print_stderr(
                    f"warning: training continues without a trace: {self.failure}"
                )
        self._ledger.rows.clear()


class LoopSetup(Struct, frozen=True, kw_only=True):
    """The description of a user's training loop that its trace stores.

    Attributes
    ----------
    model_bytes, dtype
        Size and element type of the model vector.
    optimizer, lr
        Class name and initial learning rate of the user's optimizer.
    ranks_per_worker : int
        Number of ranks that form one worker, of which the first records the trace.
    """

    algorithm: AlgorithmSpec
    model_bytes: int
    dtype: Literal["float32", "float64"]
    optimizer: str
    lr: float
    sources: dict[str, PluginSource] = {}
    ranks_per_worker: int = 1

    def trial(self, ranks: int) -> Trial:
        """Return the trial that identifies a run of the loop."""
        settings = {
            "script": user_loop.script_name(),
            "optimizer": self.optimizer,
            "lr": self.lr,
            "model_bytes": self.model_bytes,
        }
        return Trial(
            ranks=ranks,
            ranks_per_worker=self.ranks_per_worker,
            algorithm=self.algorithm,
            problem=ProblemSpec(USER_LOOP, 1, self.dtype, settings=settings),
            budget=BudgetSpec(),
            sources=self.sources,
        )


class LoopTrace:
    """The trace of one run of a user's training loop; construction is collective.

    Each run gets a new trial folder in `folder`. Runs with equal settings become
    repeats of one configuration.

    Parameters
    ----------
    folder : path-like
        The results folder, as named on rank 0; created if necessary.

    Raises
    ------
    TraceError
        On all ranks, if any of them cannot write to the folder.
    """

    def __init__(
        self, folder: str | os.PathLike[str], world: "MpiFabric", setup: LoopSetup
    ) -> None:
        self._fabric, self._model_bytes = world, setup.model_bytes
        self._files, self._recording = ExitStack(), ExitStack()
        self.folder, self._trial = _create_on_rank_zero(
            world, Path(folder), setup.trial(world.size)
        )
        shard = shard_path(self.folder.path, world.rank)
        if error := _first_error(world, shard.touch):
            self.folder.fail(error)
            raise TraceError(error)

    def create_shard(
        self,
        fabric: "MpiFabric",
        transport: Mapping[str, Any] | None = None,
        progress: PreflightResult | None = None,
    ) -> None:
        """Create this rank's shard, before the step timers are opened; collective.

        Parameters
        ----------
        fabric : MpiFabric
            The fabric whose step timers are recorded. A step counts as one sample.
        transport : mapping, optional
            Provenance of the transport and the GPUs, from `devices.describe`.
        progress : PreflightResult, optional
            Result of the preflight test, if it ran.
        """
        spec = self._trial.algorithm
        algorithm = ALGORITHMS[spec.kind]
        metadata = trace.TrialMetadata(
            trial=self._trial,
            study=self.folder.path.parent.name,
            provenance=_describe(fabric)
            | revision.describe(fabric.kind)
            | dict(transport or {}),
            progress=progress or PreflightResult(thread=False, pairs={}),
            epoch_samples=1,
            fabric=fabric.kind,
            servers=algorithm.servers(spec.settings, fabric.size),
            staleness=algorithm.staleness,
            model_bytes=self._model_bytes,
        )
        self._fabric, self._start_offset = fabric, fabric.clock_offset()
        shard = _LoopShardWriter(self.folder.path, fabric, metadata)
        self._shard = self._files.enter_context(shard)

    def start(self) -> None:
        """Write the steps from now on; call this after the step timers are opened."""
        self._recording.enter_context(self._shard.recording())

    def finish(self) -> None:
        """Merge the ranks' shards into a trace, after the drain; collective.

        A failure is only a warning, so that the script can still save its model.
        """
        fabric = self._fabric
        self._shard.drained = fabric.ledger.drained()
        end_offset = fabric.clock_offset()

        def close_shard() -> None:
            with self._files:
                self._recording.close()
                self._shard.finish(Evaluations.empty(0), self._start_offset, end_offset)

        def merge() -> None:
            if fabric.rank == 0:
                trace.merge(self.folder.path)
                mark_finished(self.folder)

        error = _first_error(fabric, close_shard)
        if any(fabric.gather(self._shard.failure)):  # already reported
            return
        error = error or _first_error(fabric, merge)
        if error and fabric.rank == 0:
            self.folder.fail(error)
            printing.print_stderr(f"warning: the trace is incomplete: {error}")

    def fail(self, error: BaseException) -> None:
        """Record why the run ends early, and write this rank's remaining steps."""
        cause = f"{type(error).__name__}: {error}".splitlines()[0].removesuffix(": ")
        self.folder.fail(f"rank {self._fabric.rank} raised {cause}")
        with suppress(TraceError), self._files:
            self._recording.close()


def _create_on_rank_zero(
    fabric: Fabric, results: Path, trial: Trial
) -> tuple[TrialFolder, Trial]:
    """Create the folder of the trial's first unused repeat; collective."""
    created: list[tuple[TrialFolder, Trial]] = []

    def create() -> None:
        if fabric.rank == 0:
            created.append(_create_folder(results.absolute(), trial))

    if error := _first_error(fabric, create):
        raise TraceError(error)
    first: tuple[TrialFolder, Trial] = fabric.gather(created)[0][0]
    return first


def _create_folder(results: Path, trial: Trial) -> tuple[TrialFolder, Trial]:
    trial = structs.replace(trial, plugin_facts=evaluate_plugin_facts(trial))
    results.mkdir(parents=True, exist_ok=True)
    for repeat in itertools.count():
        trial = structs.replace(trial, repeat=repeat)
        folder = TrialFolder(results / trial_id(trial))
        with suppress(FileExistsError):  # atomic, so concurrent jobs never share one
            folder.path.mkdir()
            break
    Job(results.name, trial, Machine()).write(folder.job)
    return folder, trial


def _describe(fabric: "MpiFabric") -> dict[str, Any]:
    """Return the provenance, which is complete only on rank 0; collective."""
    description = fabric.describe()
    if fabric.rank == 0:
        description |= provenance.collect()
        description["libmpi_path"] = environment.libmpi_path()
        description["known_bugs"] = rank_process.warn_of_bugs(description)
    return description


def _first_error(fabric: Fabric, write: Callable[[], None]) -> str:
    """Call `write`; return the lowest failed rank's message, or ""; collective."""
    message = ""
    try:
        write()
    except OSError as error:
        message = (
            f"the trace cannot be written to {error.filename} ({error.strerror}): "
            f"{REMEDY}"
        )
    except TraceError as error:
        message = str(error)
    return next(filter(None, fabric.gather(message)), "")

"""Resuming from a checkpoint, unless the algorithm or optimizer would lose state."""

from pathlib import Path

from msgspec import Struct

from dsgd_bench import trace
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import AlgorithmError, ConfigError
from dsgd_bench.exchanges.checkpoint_state import INCOMPLETE
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.io import printing
from dsgd_bench.plugins import loader
from dsgd_bench.problems.base import Problem, extras_of
from dsgd_bench.spec.trial import OptimizerSpec, Trial
from dsgd_bench.trace.checkpoint import BUFFER_PREFIX, Arrays, Checkpoint
from dsgd_bench.trial.optimizer import STATE_PREFIX

ADAM_ARRAYS = "mean gradient", "mean square", "updates"

FIRST_PREFIXED_FORMAT = 5
"""In earlier checkpoints, an algorithm's array could replace one of the optimizer."""

OPTIMIZER_REMEDY = "keep only tensors, numbers, strings, lists and dicts in its state"
PAUSE_REMEDY = "set measure.evaluate_every and measure.checkpoint_interval to 0"


class StartingPoint(Struct, frozen=True):
    """The checkpoint from which a rank starts, or the reason for discarding it.

    Attributes
    ----------
    resumes : bool
        Whether the run reads and writes checkpoints.
    discarded_steps : int
        This rank's steps in a checkpoint that lacks the state of `culprit`.
    """

    resumes: bool
    checkpoint: Checkpoint | None = None
    discarded_steps: int = 0
    culprit: str = ""
    remedy: str = ""

    def check_restart_advanced(self, fabric: Fabric) -> None:
        """Fail a restarted trial that would be requeued forever; collective."""
        gained = fabric.ledger.steps - self.discarded_steps
        if self.culprit and fabric.agree(gained, sum) <= 0:
            raise AlgorithmError(
                f"{self.culprit} loses state when stopped, and the restarted trial was "
                "stopped again without getting further: give the job enough time for "
                f"the whole trial, or {self.remedy}"
            )


def find_starting_point(
    trial: Trial, folder: Path, fabric: Fabric, *, resumes: bool
) -> StartingPoint:
    """Read this rank's part of the latest checkpoint that rank 0 finds; collective."""
    path = trace.checkpoint.find(folder) if resumes and fabric.rank == 0 else None
    lost = _find_lost_arrays(trial, path) if path else None
    # A further collective would reorder the simultaneous events of a simulation.
    path, lost = fabric.gather((path, lost))[0]
    if path is None:
        return StartingPoint(resumes)
    saved = trace.checkpoint.read(path, fabric.rank, trial=trial_id(trial))
    if lost is not None:
        _upgrade_optimizer_arrays(saved.arrays, trial.optimizer, lost)
    if saved.trained:
        return StartingPoint(resumes, saved)
    culprit = remedy = ""
    if trial.optimizer.uses_torch and fabric.agree(INCOMPLETE in saved.arrays, any):
        culprit, remedy = f"optimizer {trial.optimizer.kind}", OPTIMIZER_REMEDY
    elif loader.is_pinned(trial.algorithm.kind):  # the others pass contract ``resumes``
        from dsgd_bench.trial import resume_probe  # lazy: it imports the simulator

        if fabric.agree(fabric.rank == 0 and resume_probe.loses_state(trial), any):
            culprit, remedy = f"algorithm {trial.algorithm.kind}", resume_probe.REMEDY
    if not culprit:
        return StartingPoint(resumes, saved)
    if fabric.rank == 0:
        printing.print_stderr(
            f"warning: {culprit} loses state when stopped, so the trial restarts from "
            f"step 0: {remedy}"
        )
    return StartingPoint(resumes, None, saved.step, culprit, remedy)


def sync_buffers(problem: Problem, saved: Arrays, member: int = 0) -> Arrays:
    """Restore any `saved` buffers of a rank's module, and return its current ones."""
    prefix = f"{BUFFER_PREFIX}{member} "
    extras_of(problem).restore_buffers(saved, prefix)
    return extras_of(problem).export_buffers(prefix)


def check_pausable(trial: Trial) -> None:
    """Raise `ConfigError` if pauses would change the training of a plug-in."""
    if not (trial.pauses and loader.is_pinned(trial.algorithm.kind)):
        return
    from dsgd_bench.trial import resume_probe  # lazy: it imports the simulator

    if resume_probe.loses_state(trial):
        raise ConfigError(
            f"algorithm {trial.algorithm.kind} would lose state at every pause: "
            f"{resume_probe.REMEDY}, or {PAUSE_REMEDY}"
        )


def _optimizer_array_names(spec: OptimizerSpec) -> set[str]:
    if spec.uses_torch:
        return set()
    names = {"velocity"} if spec.momentum else set()
    return names.union(ADAM_ARRAYS if spec.kind != "sgd" else ())


def _find_lost_arrays(trial: Trial, path: Path) -> set[str] | None:
    """Return the optimizer's arrays that a checkpoint lacks; None if it is current."""
    names = _optimizer_array_names(trial.optimizer)
    if not names or trace.checkpoint.read_format(path) >= FIRST_PREFIXED_FORMAT:
        return None
    from dsgd_bench.trial import resume_probe  # lazy: it imports the simulator

    if lost := names & resume_probe.find_kept_names(trial):
        printing.print_stderr(
            f"warning: the checkpoint of {trial.algorithm.kind} lacks the "
            f"'{min(lost)}' of {trial.optimizer.kind}, which release 0.5.0 and earlier "
            "did not save, so the optimizer starts anew. Every earlier pause lost it "
            "too: for a valid result, remove the trial's folder and run it again"
        )
    return lost


def _upgrade_optimizer_arrays(
    arrays: Arrays, spec: OptimizerSpec, lost: set[str]
) -> None:
    """Give the optimizer's `arrays` their prefix, or drop them if any is `lost`."""
    names = (_optimizer_array_names(spec) - lost) & arrays.keys()
    renamed = {STATE_PREFIX + name: arrays.pop(name) for name in names}
    if not lost:
        arrays.update(renamed)

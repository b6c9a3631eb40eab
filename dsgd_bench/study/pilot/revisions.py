"""Revisions of the rules of a workload's pilot; a stored pilot keeps its own.

Revision 1 holds for the pilots of releases up to 0.12.0, and for all problems that are
not workloads. Revision 2 differs as follows:

- Adam's first search starts near its usual rates, instead of trying a wide grid.
- Up to 8 workers, Adam's larger batches are derived, and the rivals' rates are capped.
- On MPI, a large model's runs overlap and send 16 bits.
- The target always has a margin for the sampling error, and a plateau is reported.

A finished pilot has its revision in its record. An unfinished one has only its runs, so
those of revision 2 carry a mark in `Trial.origins`, which is not a part of their ids.
"""

from pathlib import Path

from msgspec import structs

from dsgd_bench.config.identity import trial_id
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trace import trials

FIRST, LATEST = 1, 2

MARK_KEY = "run"


def mark_run(run: Trial) -> Trial:
    """Return a run of a pilot with the mark of the latest revision."""
    return structs.replace(run, origins=run.origins | {MARK_KEY: "pilot"})


def choose_revision(reference: Trial, folder: Path) -> int:
    """Return the revision of a workload's pilot that has no record in `folder`."""
    for run in trials.read_trials(folder / trials.PILOT_RUNS):
        if MARK_KEY not in run.origins and _trains_alike(run, reference):
            return FIRST
    return LATEST


def _trains_alike(run: Trial, reference: Trial) -> bool:
    """Return whether a run has the problem, optimizer and global batch of a pilot."""
    if run.optimizer.kind != reference.optimizer.kind:
        return False
    if run.ranks * run.step_batch != reference.ranks * reference.step_batch:
        return False
    own = reference.problem
    problem = structs.replace(run.problem, batch=own.batch, shards=own.shards)
    stored = structs.replace(
        reference, problem=problem, inputs=run.inputs, aliases=run.aliases
    )
    return trial_id(stored) == trial_id(reference)

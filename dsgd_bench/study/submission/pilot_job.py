"""The batch job that runs a study's pilot on MPI, and then submits its trials.

The job repeats the user's ``submit`` command, with the plug-ins and the machine file as
they were submitted. It has the ranks of the pilot's next run, and submits a further
job if a later run needs more. Its record lists no trials.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from msgspec import structs

from dsgd_bench.batch import records, registry, script, states
from dsgd_bench.batch.groups import JOBS_FOLDER, Submission, TrialGroup
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.plugins import loader
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study.submission import job_snapshot

OPTION = "--pilot-job"
"""The option of ``submit`` with which the job names its folder."""


class DuePilot(NamedTuple):
    """A study as it was before its pilot, and the run that needs a job."""

    study: Study
    run: Trial


def build_group(
    submission: Submission, due: DuePilot, words: Sequence[str], *, is_widest: bool
) -> TrialGroup:
    """Return the job for a pilot; it has the study's largest size if `is_widest`."""
    trials = due.study.trials
    largest = max(trials, key=lambda trial: (trial.mpi_ranks, trial.nodes))
    ranks = largest.mpi_ranks if is_widest else due.run.mpi_ranks
    if ranks != largest.mpi_ranks:
        largest = structs.replace(largest, ranks=ranks, ranks_per_worker=1, nodes=0)
    batch = submission.batch
    if batch.array > 1:
        batch = structs.replace(batch, array=1)
    cores = batch.cores_per_rank or submission.machine.threads_per_rank
    kept = [word for word in words if not word.startswith(f"{OPTION}=")]
    return TrialGroup((largest,), None, batch, cores, command=(*kept,), piloted=trials)


def find_active(submission: Submission, due: DuePilot, own: Path | None) -> str:
    """Return the id of another active job with this study's pilot, or ""."""
    jobs = records.read_records(submission.folder / JOBS_FOLDER)
    pilots = {path: x for path, x in jobs.items() if not x.trials and path != own}
    for path, state in registry.query_states(pilots).items():
        if states.is_active(state) and _has_study(path, due.study):
            return pilots[path].job or path.name
    return ""


def count_ranks(folder: Path) -> int:
    """Return the ranks of the job in a folder."""
    return records.read_record(folder).ranks


def restore_files(folder: Path, machine_file: Path) -> Path:
    """Let plug-ins load as they were submitted, and return the machine file's copy."""
    for trial in job_snapshot.read_trials(folder):
        loader.freeze(trial.sources.values())
    return folder / script.MACHINE_FOLDER / machine_file.name


def check_unchanged(folder: Path, study: Study) -> None:
    """Raise a `ConfigError` unless a job was submitted for this study."""
    if not _has_study(folder, study):
        raise ConfigError(
            f"{study.path} or its data have changed since the job of its pilot was "
            "submitted: submit the study again"
        )


def _has_study(folder: Path, study: Study) -> bool:
    submitted = job_snapshot.read_trials(folder)
    return set(map(trial_id, submitted)) == set(map(trial_id, study.trials))

"""The batch job that runs a study's pilot on MPI, and then submits its trials.

The job runs ``submit`` on the `PilotRequest` and the snapshot in its folder. It has the
ranks of the pilot's next run, and submits a further job if a later run needs more.
Its record lists no trials.
"""

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec import Struct, structs

from dsgd_bench.batch import records, registry, script, states
from dsgd_bench.batch.groups import JOBS_FOLDER, PilotWork, Submission, TrialGroup
from dsgd_bench.batch.slurm.script import assign_cores
from dsgd_bench.config import inputs, read_study
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import files
from dsgd_bench.plugins import loader
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study.submission import job_snapshot

OPTION = "--pilot-job"
"""The option of ``submit`` with which the job names its folder."""

REQUEST_FILE = "pilot.json"
"""File in a job's folder with its `PilotRequest`."""


class PilotRequest(Struct, frozen=True):
    """The command that a pilot's jobs complete.

    Attributes
    ----------
    study : Study
        The tables before the pilot, with their overrides, sizes and device. Its trials
        are in the job's snapshot.
    changes : tuple of str
        The overrides, which the tables already have.
    options : tuple of str
        The options of ``submit`` that do not change the study, such as ``--confirm``.
    line : str
        The user's command line.
    key : str
        Identifies the command's place in the `command_record`.
    """

    study: Study
    changes: tuple[str, ...]
    options: tuple[str, ...]
    line: str
    key: str


class DueRuns(NamedTuple):
    """The size of a pilot's job, and the estimated seconds of its runs, if known."""

    ranks: int
    seconds: float | None = None


def build_group(
    submission: Submission, study: Study, request: PilotRequest, due: DueRuns
) -> TrialGroup:
    """Return a job for the pilot of a `study` that has yet to get its choices."""
    sized = max(study.trials, key=lambda trial: (trial.mpi_ranks, trial.nodes))
    if due.ranks != sized.mpi_ranks:
        sized = structs.replace(sized, ranks=due.ranks, ranks_per_worker=1, nodes=0)
    batch = submission.batch
    if batch.array > 1:
        batch = structs.replace(batch, array=1)

    tables_only = structs.replace(request.study, trials=(), excluded=())
    stored = structs.replace(request, study=tables_only)
    # Unlike msgspec, the module json keeps a setting of infinity.
    text = json.dumps(msgspec.to_builtins(stored, enc_hook=str, str_keys=True))
    work = PilotWork(study.trials, request.options, text)
    group = TrialGroup((sized,), due.seconds, batch, result_bytes=0, pilot=work)
    return assign_cores(submission, group)


def format_command(submission: Submission, work: PilotWork, folder: Path) -> list[str]:
    """Return the arguments of dsgd-bench in the script of the job in `folder`."""
    return [
        "submit",
        str(folder / script.study_copy_path(submission)),
        f"--machine={folder / script.MACHINE_FOLDER / submission.machine_file.name}",
        f"--results={submission.results}",
        *work.options,
        f"{OPTION}={folder}",
    ]


def read_request(folder: Path) -> PilotRequest:
    """Return the request of a job with its trials.

    Raises
    ------
    ConfigError
        If the job's files are missing or damaged.
    """
    path, trials = folder / REQUEST_FILE, job_snapshot.read_trials(folder)
    try:
        request = msgspec.convert(
            json.loads(files.read_text(path)),
            PilotRequest,
            str_keys=True,
            dec_hook=lambda _, text: Path(text),
        )
    except (OSError, ValueError, RecursionError) as error:
        raise ConfigError(
            f"{path} cannot be read ({error}): submit the study again"
        ) from None
    study = structs.replace(request.study, trials=tuple(trials))
    return structs.replace(request, study=study)


@contextmanager
def restore(folder: Path) -> Iterator[PilotRequest]:
    """Read plug-ins and inputs as they were submitted; yield `read_request`."""
    request = read_request(folder)
    trials = request.study.trials
    for trial in trials:
        loader.freeze(trial.sources.values())  # a tuned study names their files
    with inputs.as_submitted(trials, job_snapshot.input_store(folder.parents[1])):
        loader.trust(job_snapshot.read_sources(folder))
        yield structs.replace(request, study=read_study(request.study))


def list_active(study_folder: Path) -> dict[Path, records.JobRecord]:
    """Return the records of the pilots' jobs that are queued or running."""
    jobs = records.read_records(study_folder / JOBS_FOLDER)
    pilots = {path: record for path, record in jobs.items() if not record.trials}
    job_states = registry.query_states(pilots)
    return {path: x for path, x in pilots.items() if states.is_active(job_states[path])}


def count_ranks(folder: Path) -> int:
    """Return the ranks of the job in a folder."""
    return records.read_record(folder).ranks


def has_trials(folder: Path, trials: Sequence[Trial]) -> bool:
    """Return whether a job was submitted for the pilot of these trials."""
    if not (folder / REQUEST_FILE).exists():  # such a job asks to be submitted again
        return False
    submitted = job_snapshot.read_trials(folder)
    return set(map(trial_id, submitted)) == set(map(trial_id, trials))

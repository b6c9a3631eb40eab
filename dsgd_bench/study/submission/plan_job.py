"""A batch job whose trials are unknown at submission, because a plan chooses them.

Its snapshot has the whole study, and its record lists no trials. It starts the plan
from the beginning, also after a requeue; finished runs answer at once.
"""

import hashlib
import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Literal

import msgspec
from msgspec import Struct, structs

from dsgd_bench.batch import script
from dsgd_bench.batch.groups import PlanWork, Submission, TrialGroup
from dsgd_bench.batch.slurm.script import assign_resources
from dsgd_bench.config import inputs, read_study
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import files
from dsgd_bench.plugins import loader
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study.driver import Driver, Place
from dsgd_bench.study.experiments import read_experiment
from dsgd_bench.study.outcomes import StudyOutcome
from dsgd_bench.study.ranks import stopping
from dsgd_bench.study.submission import job_snapshot
from dsgd_bench.sweep import pilot
from dsgd_bench.sweep.experiment import Experiment
from dsgd_bench.trace import command_record, pending

TUNING_OPTION = "--tuning-job"
"""The option of ``submit`` with which a job of ``--tune`` names its folder."""

REQUEST_FILE = "plan.json"
"""File in a job's folder with its `PlanRequest`."""


class PlanRequest(Struct, frozen=True):
    """The part of a command that one job completes.

    Attributes
    ----------
    study : Study
        The tables with their overrides, sizes and device. The trials are stored in the
        job's snapshot.
    task : str
        ``sweep`` drives the plan for one size and reports, ``pilot`` drives only the
        pilot, and ``tuning`` runs the searches of ``--tune`` and submits their study.
    ranks, nodes : int
        The size of the job's trials; `nodes` is 0 if they leave it open.
    key : str
        The same for all requests of this size and these settings.
    reservation : str
        The key of the command's place in the `command_record`.
    confirms : bool
        Whether that has ``--confirm``.
    """

    study: Study
    task: Literal["sweep", "pilot", "tuning"]
    ranks: int
    nodes: int
    key: str
    reservation: str
    line: str
    confirms: bool

    def list_trials(self) -> list[Trial]:
        """Return the trials that need the job's size, before the plan's choices."""
        trials, size = self.study.trials, (self.ranks, self.nodes)
        if self.task == "pilot":
            return [reference.trial for reference in self.read_experiment().references]
        if self.task == "tuning":
            return list(trials)
        return [trial for trial in trials if (trial.mpi_ranks, trial.nodes) == size]

    def read_experiment(self) -> Experiment:
        """Return the input of the job's plan."""
        trials = self.study.trials
        if self.task == "sweep":  # other numbers of nodes have their own jobs
            trials = tuple(
                x for x in trials if x.mpi_ranks != self.ranks or x.nodes == self.nodes
            )
        study = structs.replace(self.study, trials=trials)
        experiment = read_experiment(study, confirms=self.confirms)
        return replace(experiment, only_size=self.ranks)


def build_request(
    submission: Submission,
    task: Literal["sweep", "pilot", "tuning"],
    ranks: int,
    nodes: int = 0,
) -> PlanRequest:
    """Return the request of one job of a submission."""
    study, line, confirms = submission.study, submission.line, submission.confirms
    request = PlanRequest(study, task, ranks, nodes, "", "", line, confirms)
    ids = sorted(map(trial_id, request.list_trials()))
    settings = command_record.hash_settings(study)
    key = hashlib.sha256(json.dumps([task, ids, settings]).encode()).hexdigest()[:12]
    return structs.replace(request, key=key, reservation=submission.reservation or key)


def build_group(
    submission: Submission, request: PlanRequest, seconds: float | None = None
) -> TrialGroup:
    """Return the job of a request, whose runs take about so many `seconds`."""
    trials = request.list_trials()
    if request.task != "sweep":  # it may be smaller than the study
        sized = max(trials, key=lambda trial: (trial.mpi_ranks, trial.nodes))
        if request.ranks != sized.mpi_ranks:
            ranks = request.ranks
            sized = structs.replace(sized, ranks=ranks, ranks_per_worker=1, nodes=0)
        trials = [sized]
    batch = submission.batch
    if batch.array > 1:  # its batches follow each other
        batch = structs.replace(batch, array=1)

    tables_only = structs.replace(request.study, trials=(), excluded=())
    stored = structs.replace(request, study=tables_only)
    # Unlike msgspec, the module json keeps a setting of infinity.
    text = json.dumps(msgspec.to_builtins(stored, enc_hook=str, str_keys=True))
    work = PlanWork(request.task, request.study.trials, text)
    return assign_resources(
        submission, TrialGroup(tuple(trials), seconds, batch, plan=work)
    )


def format_tuning_command(submission: Submission, folder: Path) -> list[str]:
    """Return the arguments of dsgd-bench for the job of ``--tune`` in `folder`."""
    return [
        "submit",
        str(folder / script.study_copy_path(submission)),
        f"--machine={folder / script.MACHINE_FOLDER / submission.machine_file.name}",
        f"--results={submission.results}",
        *submission.options,
        f"{TUNING_OPTION}={folder}",
    ]


def read_request(folder: Path) -> PlanRequest:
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
            PlanRequest,
            str_keys=True,
            dec_hook=lambda _, text: Path(text),
        )
    except (OSError, ValueError, RecursionError) as error:
        raise ConfigError(
            f"{path} cannot be read ({error}): submit the study again"
        ) from None
    study = structs.replace(request.study, trials=tuple(trials))
    return structs.replace(request, study=study)


def find_request(trial_list: Path | None) -> PlanRequest | None:
    """Return the request of the job that has this list of trials, if it has one."""
    if trial_list is None or not (trial_list.parent / REQUEST_FILE).exists():
        return None
    return read_request(trial_list.absolute().parent)


def drive(request: PlanRequest, place: Place) -> tuple[StudyOutcome, Study] | None:
    """Do a job's task; return and raise as `driver.run_sweep`, but None for a pilot."""

    @contextmanager
    def record(answer: Study, **_: object) -> Iterator[None]:
        stopping.check_job_not_ended()  # before anything is written
        key, line = request.reservation, request.line
        pending.record_reserved(answer, place.results, key, line)
        with pending.pruned(place.results / answer.name):
            yield

    experiment = request.read_experiment()
    place = replace(place, record=record, max_ranks=request.ranks)
    driver = Driver(request.study, place)
    if request.task == "pilot":
        driver.drive(pilot.calibrate(experiment))
        return None
    return driver.sweep(experiment)


@contextmanager
def restore(folder: Path) -> Iterator[PlanRequest]:
    """Yield `read_request`; studies read their plug-ins and inputs as submitted."""
    request = read_request(folder)
    trials = request.study.trials
    for trial in trials:
        loader.freeze(trial.sources.values())  # a tuned study names their files
    with inputs.as_submitted(trials, job_snapshot.input_store(folder.parents[1])):
        loader.trust(job_snapshot.read_sources(folder))
        study, ranks = read_study(request.study), request.study.pilot_ranks
        yield structs.replace(request, study=structs.replace(study, pilot_ranks=ranks))

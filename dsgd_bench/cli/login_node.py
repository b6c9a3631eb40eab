"""Protection of a login node from a long pilot or search."""

import argparse
import os
import shlex
from collections.abc import Sequence
from pathlib import Path

from msgspec import structs

from dsgd_bench.batch import job_env
from dsgd_bench.batch.groups import Submission, TrialGroup
from dsgd_bench.batch.slurm.script import assign_cores, save_user_variables
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import files
from dsgd_bench.io.phrases import format_roughly
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study

MAX_SECONDS = 120.0
"""Longest computation that ``submit`` makes outside a job."""

SCRIPT = Path("preparation", "job.sh")
"""The script of the job that does longer work, in the study's results folder."""


def check_duration(
    arguments: argparse.Namespace,
    study: Study,
    machine: Machine,
    work: str,
    seconds: float | None,
) -> None:
    """Reject `work` of many or unknown `seconds` before a submission to Slurm.

    Raises
    ------
    ConfigError
        With the command that does the work and then submits from within a job.
    """
    slurm, words = machine.slurm, getattr(arguments, "command_words", ())
    is_in_job = job_env.job_variables() is not job_env.NO_JOB
    if slurm is None or "submit" not in words[:1] or is_in_job:
        return
    if seconds is not None and seconds <= MAX_SECONDS:
        return
    reason, command = "may take too long for a login node", ["sbatch"]
    if seconds is not None:
        duration = format_roughly(seconds)
        reason = f"would take about {duration}, which is too long for a login node"
        if seconds > slurm.seconds:
            reason += " and may exceed slurm.time"
    results = arguments.results.resolve()
    submission = Submission(study, (), machine, arguments.machine, results)
    group = _size_job(submission, tunes=arguments.tune)
    command.append(os.path.relpath(_write_script(submission, group, words)))
    raise ConfigError(
        f"{work} {reason}, so nothing was submitted: run it in a job, which then "
        f"submits the trials: {shlex.join(command)}"
    )


def _size_job(submission: Submission, *, tunes: bool) -> TrialGroup:
    """Return one node, or the largest trial's nodes if searches will run on MPI."""
    from dsgd_bench.tools.tuning.study_tuning import TuningSetup, searches_on_mpi

    study, machine = submission.study, submission.machine
    batch = structs.replace(submission.batch, array=1)
    trial = max(study.trials, key=lambda trial: (trial.mpi_ranks, trial.nodes))
    setup = TuningSetup(submission.results, machine=machine)
    if not (tunes and searches_on_mpi(study, setup)):
        trial = structs.replace(
            trial, ranks=batch.ranks_per_node, ranks_per_worker=1, nodes=1
        )
    return assign_cores(submission, TrialGroup((trial,), None, batch))


def _write_script(
    submission: Submission, group: TrialGroup, words: Sequence[str]
) -> Path:
    from dsgd_bench.batch import script
    from dsgd_bench.batch.registry import SYSTEMS
    from dsgd_bench.study.results_folder import unwritable_error

    path = submission.folder / SCRIPT
    text = SYSTEMS[group.batch.system].render(submission, group, path.parent)
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        files.write_text(
            path, script.replace_command(text, words, save_user_variables())
        )
    except OSError as error:
        raise unwritable_error(path.parent, error) from None
    return path

"""Series of trials that share one launch of their ranks, to save its start-up time.

After a trial, rank 0 prints `WAITING_LINE` and reads a line from its standard input.
That is either the `Assignment` of the next trial, which it confirms with `REUSED_LINE`,
or an empty line, which ends the ranks.
"""

import json
from collections.abc import Hashable, Sequence
from pathlib import Path
from typing import NamedTuple

from dsgd_bench.batch import job_env
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.ranks import launch

WAITING_LINE = "The ranks have completed this trial."
REUSED_LINE = "The ranks of the previous trial have started this one."

PLAIN_SRUN_WORDS = ("-n", "{ranks}", "-K", "--mpi=", "--cpu-bind=", "--gpu-bind=")
"""Prefixes of the arguments of srun that neither redirect nor wrap the ranks."""


class Assignment(NamedTuple):
    """A trial's job file, and the name of the `shared_folder.probe_file` beside it."""

    job_file: Path
    probe: str

    def to_line(self) -> str:
        """Return one line of ASCII, whatever characters the path has."""
        return json.dumps([str(self.job_file), self.probe])

    @classmethod
    def from_line(cls, line: str) -> "Assignment":
        """Parse the result of `to_line`."""
        job_file, probe = json.loads(line)
        return cls(Path(job_file), probe)


def identify_series(
    trial: Trial, machine: Machine, *, is_planned: bool = False
) -> Hashable | None:
    """Return the key of the trials that may share ranks; None if it needs its own.

    Repeats never share them, so that their spread includes that between launches. The
    many short runs of a pilot, of probes and of a race, for which `is_planned` is true,
    do so also in a batch job. There, the sweep's trainings join them.
    """
    is_planned |= trains_in_job(trial, machine)
    is_custom = launch.has_custom_launcher(machine)
    if is_planned:
        is_custom &= not _is_plain_srun(machine)
    if is_custom or (job_env.job_variables().job and not is_planned):
        return None  # a site's launcher may drop the input, or hold back the output
    if trial.env:
        return None  # the settings must alternate, so that a drift favors none
    if is_planned:
        return trial.mpi_ranks, trial.nodes, trial.compute.device, trial.cell.problem
    if trial.sources or trial.problem.kind == "torch":
        return None  # the user's code may keep state in its process
    if trial.benchmark is not None:
        return None  # its order and conditions are the same in every release
    return _identify_block(trial)


def trains_in_job(trial: Trial, machine: Machine) -> bool:
    """Return whether a trial is a sweep's in a batch job, or is only timed.

    A launch would then be a large part of its cost.
    """
    is_in_job = machine.slurm or job_env.job_variables().job
    return bool(trial.origins and is_in_job) or trial.is_timing_only


def _is_plain_srun(machine: Machine) -> bool:
    """Return whether the launcher is an srun that passes on the input and output."""
    program, *words = machine.launcher
    has_known_options = all(word.startswith(PLAIN_SRUN_WORDS) for word in words)
    return Path(program).name == "srun" and has_known_options


def order_in_series(jobs: Sequence[Job]) -> list[Job]:
    """Return the jobs with each series moved up to its first member.

    If `jobs` are in random order, so are the series, and the trials within each. Trials
    that need their own ranks stay among those with which they are compared.
    """
    if not any(identify_series(job.trial, job.machine) for job in jobs):
        return list(jobs)
    blocks: dict[Hashable, list[Job]] = {}
    for job in jobs:
        block = identify_series(job.trial, job.machine)
        if block is None or not trains_in_job(job.trial, job.machine):
            block = _identify_block(job.trial)
        blocks.setdefault(block, []).append(job)
    return [job for block in blocks.values() for job in block]


def _identify_block(trial: Trial) -> Hashable:
    return trial.mpi_ranks, trial.nodes, trial.compute.device, trial.repeat

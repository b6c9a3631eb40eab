"""Protection of a login node from a long pilot or search."""

import argparse
import math
import shlex

from dsgd_bench.batch import job_env
from dsgd_bench.errors import ConfigError
from dsgd_bench.io.phrases import format_roughly
from dsgd_bench.spec.machine import Machine

MAX_SECONDS = 120.0
"""Longest computation that ``submit`` makes outside a job."""

TIME_MARGIN, MIN_MINUTES, UNKNOWN_MINUTES = 3, 15, 240
"""The proposed time limit: a multiple of the estimate, its minimum, and its default."""


def check_duration(
    arguments: argparse.Namespace, machine: Machine, work: str, seconds: float | None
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
    minutes, reason = UNKNOWN_MINUTES, "may take too long"
    if seconds is not None:
        minutes = max(MIN_MINUTES, math.ceil(TIME_MARGIN * seconds / 60))
        reason = f"would take about {format_roughly(seconds)}, which is too long"
    options = ["--nodes=1", f"--time={minutes}"]
    for name in ("account", "partition", "qos", "constraint", "gpus_per_node"):
        if value := getattr(slurm, name):
            options.append(f"--{name.replace('_', '-')}={value}")
    options.append(f"--ntasks-per-node={slurm.ranks_per_node}")
    submission = shlex.join(["dsgd-bench", *words])
    command = shlex.join(["sbatch", *options, *slurm.options, "--wrap", submission])
    raise ConfigError(
        f"{work} {reason} for a login node, so nothing was submitted: run it in a job, "
        f"which then submits the trials: {command}"
    )

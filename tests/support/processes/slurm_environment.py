"""Isolation of a test from the Slurm job and the cluster in which it runs."""

import os

import pytest


def leave_slurm(monkeypatch: pytest.MonkeyPatch) -> None:
    """Remove a job's variables, and hide the site's cluster from Slurm's commands."""
    for name in list(os.environ):
        if name.startswith(("SLURM_", "SBATCH_", "SQUEUE_", "SACCT_")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("SLURM_CONF", os.devnull)

"""The Slurm job step that encloses this process: its MPI plugin, or its shell.

The shell of ``srun --pty bash`` is task 0 of a step, so its commands inherit a rank, a
number of tasks and a PMI connection. They are not ranks, and no task will join them.
"""

import os
from collections.abc import Mapping
from pathlib import Path

TASK_PID_VARIABLE = "SLURM_TASK_PID"

PLUGIN_VARIABLE = "SLURM_MPI_TYPE"
"""The variable that selects the MPI plugin of an ``srun`` without ``--mpi``."""

SHELLS = ("sh", "bash", "dash", "zsh", "ksh", "csh", "tcsh", "fish")

TASK_PREFIXES = (
    "PMI_", "PMIX_", "PALS_", "ALPS_APP_",
    "SLURM_PROCID", "SLURM_STEP_NUM_TASKS", "SLURM_CPU_BIND", "SLURM_PTY_",
)  # fmt: skip
"""Prefixes of the variables that describe the shell's task, and not the allocation."""

LAUNCH_MARKERS = ("OMPI_COMM_WORLD_RANK", "MPI_LOCALRANKID", "PMI_RANK", "PMIX_RANK")
"""Variables of which a launcher that is started in the shell changes at least one."""


def uses_pmi2(variables: Mapping[str, str]) -> bool:
    """Return whether ``srun`` started this process with its plugin ``pmi2``.

    ``SLURM_MPI_TYPE`` may be missing if that plugin is the site's default.
    """
    step = f"{variables.get('SLURM_JOB_ID')}.{variables.get('SLURM_STEP_ID')}"
    return variables.get("PMI_JOBID") == step and "MPI_LOCALRANKID" not in variables


def uses_pmix(variables: Mapping[str, str]) -> bool:
    """Return whether ``srun`` started this process with its plugin ``pmix``."""
    return variables.get("PMIX_NAMESPACE", "").startswith("slurm.pmix.")


def mpi_plugin(variables: Mapping[str, str]) -> str:
    """Return the MPI plugin with which ``srun`` started this process; "" if unknown."""
    if uses_pmi2(variables):
        return "pmi2"
    return "pmix" if uses_pmix(variables) else ""


def nested_launch_variables(variables: Mapping[str, str]) -> Mapping[str, str]:
    """Return the environment for a launcher that may be started inside a step.

    Without ``SLURM_OVERLAP``, ``srun`` would wait for the CPUs that this step holds.
    It would also bind every rank to the CPUs that Slurm has listed for this step.
    """
    if "SLURM_STEP_ID" not in variables:
        return variables
    nested = {"SLURM_OVERLAP": "1", **without_shell_variables(variables)}
    if not variables.get("SLURM_CPU_BIND_LIST"):  # a user exports only SLURM_CPU_BIND
        return nested
    return {k: v for k, v in nested.items() if not k.startswith("SLURM_CPU_BIND")}


def shell_variables(variables: Mapping[str, str]) -> list[str]:
    """Return the names of the variables that belong to an interactive shell's task.

    The list is empty outside such a shell, and in the ranks of a launcher run from it.
    """
    if "SLURM_PTY_PORT" not in variables:
        return []
    task = Path("/proc", variables.get(TASK_PID_VARIABLE) or "none")
    try:
        command, entries = _read_words(task / "cmdline"), _read_words(task / "environ")
    except OSError:
        return []
    initial = {name: x for name, _, x in (entry.partition("=") for entry in entries)}
    if not _is_interactive_shell(command) or any(
        variables.get(name) != initial.get(name) for name in LAUNCH_MARKERS
    ):
        return []
    return [
        name
        for name in variables
        if name in initial and name.startswith(TASK_PREFIXES) and "_MCA_" not in name
    ]


def without_shell_variables(variables: Mapping[str, str]) -> Mapping[str, str]:
    """Return `variables` without those of `shell_variables`."""
    names = shell_variables(variables)
    if not names:
        return variables
    return {name: value for name, value in variables.items() if name not in names}


def _is_interactive_shell(command: list[str]) -> bool:
    """Return whether a command line is a shell without a script or a command."""
    program, *arguments = command or [""]
    operands = [
        word
        for before, word in zip(["", *arguments], arguments, strict=False)
        if not word.startswith("-") and before not in ("--rcfile", "--init-file")
    ]
    return Path(program).name.removeprefix("-") in SHELLS and not operands


def _read_words(path: Path) -> list[str]:
    return [os.fsdecode(word) for word in path.read_bytes().split(b"\0") if word]

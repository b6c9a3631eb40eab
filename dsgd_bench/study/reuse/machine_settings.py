"""The settings of a machine file that can change the times of a measured trial."""

import math
from pathlib import Path
from typing import Any

from dsgd_bench.host.provenance import SECRET_NAME, format_setting
from dsgd_bench.io.escape import printable
from dsgd_bench.spec.batch import SlurmSpec
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Trial

HARDWARE_OPTIONS = (
    "--cluster", "--constraint", "--core", "--cpu", "--distribution", "--exclusive",
    "--gpu", "--gres", "--hint", "--mem-bind", "--network", "--nodelist", "--ntasks",
    "--oversubscribe", "--partition", "--prefer", "--sockets", "--switches",
    "--threads",
)  # fmt: skip
"""Prefixes of the options of sbatch that select or divide the nodes."""


def find_change(trial: Trial, before: Machine, now: Machine, *, launches: bool) -> str:
    """Return a clause that names a changed setting, or ""; `launches` outside a job."""
    earlier, current = _select(trial, before), _select(trial, now)
    for key in earlier | current:
        if earlier.get(key) == current.get(key) or (key == "launcher" and not launches):
            continue
        if key == "preamble":  # its lines may hold secrets
            return "the preamble of the machine file has changed"
        return (
            f"{printable(key)} was {format_setting(key, earlier)} and is now "
            f"{format_setting(key, current)}"
        )
    return ""


def _select(trial: Trial, machine: Machine) -> dict[str, Any]:
    program, *options = machine.launcher
    settings: dict[str, Any] = {
        "threads_per_rank": machine.threads_per_rank,
        "progress": machine.progress,
        "transport": machine.transport,
        "launcher": [Path(program).name, *options],
    }
    if trial.compute.device == "cuda":
        settings["gpu.transport"] = machine.gpu.transport
        settings["gpu.collectives"] = machine.gpu.collectives
    for name, value in machine.default_env.items():
        if name not in trial.env and not _is_credential(f"{name}={value}"):
            settings[f"env.{name}"] = value
    if machine.slurm:
        settings |= _select_request(trial, machine.slurm)
    settings["preamble"] = [
        line
        for line in (machine.batch.preamble if machine.batch else ())
        if not (line.startswith(("#", "echo ")) or _is_credential(line))
    ]
    return {key: value for key, value in settings.items() if value not in (None, [])}


def _select_request(trial: Trial, slurm: SlurmSpec) -> dict[str, Any]:
    nodes = trial.nodes or math.ceil(trial.mpi_ranks / slurm.ranks_per_node)
    fitting = [name for name, limit in slurm.partitions.items() if nodes <= limit]
    partition = min(fitting, key=slurm.partitions.__getitem__, default=slurm.partition)
    ranks_per_node = slurm.ranks_per_node
    if slurm.cores_per_rank or not slurm.exclusive:  # otherwise it divides the cores
        ranks_per_node = min(ranks_per_node, trial.mpi_ranks)
    options = [x for x in slurm.options if x.startswith(HARDWARE_OPTIONS)]
    return {
        "slurm.partition": partition,
        "slurm.constraint": slurm.constraint,
        "slurm.exclusive": slurm.exclusive,
        "slurm.ranks_per_node": ranks_per_node,
        "slurm.cores_per_rank": slurm.cores_per_rank,
        "slurm.gpus_per_node": slurm.gpus_per_node,
        "slurm.modules": list(slurm.modules),
        "slurm.template": Path(slurm.template).name,  # a job has its own copy
        "slurm.options": sorted(options),
    }


def _is_credential(text: str) -> bool:
    return bool(SECRET_NAME.search(text)) or "://" in text

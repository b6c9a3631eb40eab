"""Rendering of Slurm job scripts: ``#SBATCH`` lines and the commands to run trials."""

from pathlib import Path
from typing import Any, cast

from dsgd_bench.batch import script
from dsgd_bench.batch.groups import Group, Order
from dsgd_bench.batch.slurm import options
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.batch import SlurmSpec

KEYS = (
    "account",
    "partition",
    "qos",
    "constraint",
    "time",
    "gpus_per_node",
    "exclusive",
    "at_once",
    "modules",
    "options",
)
"""Keys of the machine file's [slurm] table that are passed to templates unchanged."""

UNFIT = "'\"`\\"
"""Characters that Slurm interprets differently from a shell on ``#SBATCH`` lines."""


def render(order: Order, group: Group, folder: Path) -> str:
    """Return the job script of a group; see `BatchSystem.render`."""
    template = Path(cast(SlurmSpec, group.batch).template)
    text = script.fill(template, _values(order, group, folder))
    options.check_script(text, template.name, group.jobs)
    return text


def _values(order: Order, group: Group, folder: Path) -> dict[str, Any]:
    """Return all template variables."""
    common = script.values(order, group, folder)
    log = "slurm-%A_%a.out" if group.jobs > 1 else "slurm-%j.out"
    place = _fit(str(folder).replace("%", "%%"), "the results folder")
    return (
        {key: getattr(group.batch, key) for key in KEYS}
        | common
        | {
            "job_name": _fit(f"{order.study.name}-{group.ranks}", "the study's name"),
            "nodes": group.nodes,
            "ranks_per_node": group.ranks_per_node,
            "cores_per_rank": group.cores_per_rank,
            "array": group.jobs,
            "here": _fit(common["here"], "the working directory"),
            "log": f"{place}/{log}",
        }
    )


def _fit(text: str, what: str) -> str:
    """Return `text` after checking that it is safe on an ``#SBATCH`` line.

    Raises
    ------
    ConfigError
        If it has quotes or backslashes.
    """
    if any(letter in text for letter in UNFIT):
        raise ConfigError(
            f"{what}, {text!r}, cannot be used on an #SBATCH line: rename it without "
            "quotes and backslashes"
        )
    return text

"""The GPUs that a machine file requests from Slurm, in any of sbatch's spellings."""

import os
import re
import shlex
from collections.abc import Sequence
from pathlib import Path

from dsgd_bench.batch.slurm import options
from dsgd_bench.io import files
from dsgd_bench.spec.batch import SlurmSpec

PER_NODE_OPTIONS = ("--gpus-per-node", "--gres")
PER_TASK_OPTIONS = ("--gpus-per-task", "--tres-per-task")
OTHER_OPTIONS = ("--gpus", "--gpus-per-socket", "--ntasks-per-gpu")
"""Options that request GPUs, but leave their number on a node open."""

BINDING_OPTIONS = (*PER_TASK_OPTIONS, "--ntasks-per-gpu")
"""Options with which Slurm shows a rank only its own GPUs, unless it has a binding."""

WITHOUT_REQUEST = "add --set compute.device=cuda if the site takes no request for GPUs"

_GPU_RESOURCE = re.compile(r"(gres[/:])?gpu([:=]|$)")
_PARENT_TEMPLATE = re.compile(r"""{%-?\s*extends\s+["'](.+?)["']""")


def count_per_node(spec: SlurmSpec) -> int:
    """Return the GPUs requested for a node; one per rank if the request is open."""
    directives = _collect_directives(spec)
    if per_node := _count(directives, PER_NODE_OPTIONS) or spec.gpus_per_node:
        return per_node
    if per_task := _count(directives, PER_TASK_OPTIONS):
        return per_task * spec.ranks_per_node
    sockets = options.find_value(directives, "--sockets-per-node")
    if sockets.isdecimal() and (count := _count(directives, ("--gpus-per-socket",))):
        return count * int(sockets)
    return spec.ranks_per_node if _count(directives, OTHER_OPTIONS) else 0


def count_per_job(spec: SlurmSpec, nodes: int) -> int:
    """Return the GPUs requested for a job on so many `nodes`."""
    total = _count(_collect_directives(spec), ("--gpus",))
    return total or nodes * count_per_node(spec)


def hides_gpus(script: str, launcher: Sequence[str]) -> bool:
    """Return whether a job binds ranks to GPUs without a binding of the user's."""
    lines = _read_variables((*BINDING_OPTIONS, "--gpu-bind", "--tres-bind"))
    directives = "\n".join([*lines, f"#SBATCH {shlex.join(launcher[1:])}", script])
    has_binding = (
        options.find_value(directives, "--gpu-bind")
        or "gpu" in options.find_value(directives, "--tres-bind")
        or os.environ.get("SLURM_GPU_BIND")
    )
    return _count(directives, BINDING_OPTIONS) > 0 and not has_binding


def has_own_request(spec: SlurmSpec) -> bool:
    """Return whether an option replaces the request of ``slurm.gpus_per_node``."""
    return _count(_collect_directives(spec), PER_NODE_OPTIONS) > 0


def count_own_request(spec: SlurmSpec) -> int:
    """Return the GPUs that the user's options fix for a node; 0 if they fix none."""
    directives = _collect_directives(spec)
    per_task = _count(directives, PER_TASK_OPTIONS)
    return _count(directives, PER_NODE_OPTIONS) or per_task * spec.ranks_per_node


def _collect_directives(spec: SlurmSpec) -> str:
    """Return the user's options as ``#SBATCH`` lines, of which the last one counts."""
    lines = []
    if not spec.gpus_per_node:
        lines += _read_variables((*PER_NODE_OPTIONS, *PER_TASK_OPTIONS, *OTHER_OPTIONS))
    lines += _read_fixed_directives(spec)
    lines += [f"#SBATCH {option}" for option in spec.options]
    return "\n".join(lines)


def _read_variables(names: Sequence[str]) -> list[str]:
    """Return the options that sbatch takes from its variables, as ``#SBATCH`` lines."""
    values = {name: os.environ.get(options.name_variable(name)) for name in names}
    return [f"#SBATCH {name}={value}" for name, value in values.items() if value]


def _read_fixed_directives(spec: SlurmSpec) -> list[str]:
    """Return the ``#SBATCH`` lines that a template and its parents give every job."""
    unread = {path.name: path for path in (*spec.templates, Path(spec.template))}
    name = Path(spec.template).name
    lines = []
    while name in unread:
        text = files.read_text(unread.pop(name))
        text = re.sub(r"{#.*?#}", "", text, flags=re.DOTALL)
        open_conditions = 0
        for line in text.splitlines():
            if line.startswith("#SBATCH") and "{" not in line and not open_conditions:
                lines.append(line)
            open_conditions += len(re.findall(r"{%-?\s*if\b", line))
            open_conditions -= len(re.findall(r"{%-?\s*endif\b", line))
        parent = _PARENT_TEMPLATE.search(text)
        name = parent[1] if parent else ""
    return lines


def _count(directives: str, names: tuple[str, ...]) -> int:
    """Add up the GPUs in values such as ``a100:2`` or ``gpu:a100:2,nvme:100``."""
    total = 0
    for name in names:
        value = options.find_value(directives, name, "-G" if name == "--gpus" else "")
        for entry in filter(None, value.split(",")):
            if "gpu" in name or _GPU_RESOURCE.match(entry):
                number = re.search(r"(?:^|[:=])([0-9]{1,9})$", entry)
                total += int(number[1]) if number else 1
    return total

"""``--gpus-per-node`` and ``--bandwidth``, which describe the benchmark's nodes."""

import argparse
from collections.abc import Sequence
from typing import TYPE_CHECKING

from dsgd_bench.errors import ConfigError
from dsgd_bench.spec import argument_types

if TYPE_CHECKING:
    from dsgd_bench.spec.machine import Machine

NETWORK_KEYS = {
    "--gpus-per-node": "network.ranks_per_node",
    "--bandwidth": "network.inter_node.bandwidth",
}
"""The key of a simulated network that each option determines."""


def add_node_options(command: argparse.ArgumentParser) -> None:
    """Add the options to a command that has the study arguments."""
    is_simulated = command.get_default("nodes_of") == "network"
    source = "the profile" if is_simulated else "the job or the machine file"
    group = command.add_argument_group("your nodes", "For the study standard.")
    group.add_argument(
        "--gpus-per-node",
        dest="node_gpus",
        type=argument_types.parse_rank_count,
        metavar="N",
        help=f"number of GPUs per node, each with one rank (default: from {source})",
    )
    meaning = (
        "bandwidth of a node, all NICs together, in bit/s, such as 25G (default: from "
        "the profile)"
    )
    group.add_argument(
        "--bandwidth",
        dest="node_bandwidth",
        type=argument_types.parse_bandwidth,
        metavar="R",
        help=meaning if is_simulated else argparse.SUPPRESS,  # rejected with a reason
    )


def check_node_options(arguments: argparse.Namespace) -> None:
    """Raise a `ConfigError` if the options do not suit the command or the study."""
    from dsgd_bench.config import shipped, tuned
    from dsgd_bench.io.trial_folder import TRACE

    if arguments.node_bandwidth and arguments.nodes_of != "network":
        raise ConfigError(
            "--bandwidth describes a simulated network, but a run on MPI measures its "
            "links: remove it, use dsgd-bench simulate, or throttle the links of the "
            "sweep as in --slowdowns none,1Gbit"
        )
    values = arguments.node_gpus, arguments.node_bandwidth
    changed = [change.partition("=")[0].strip() for change in arguments.set]
    for (flag, key), value in zip(NETWORK_KEYS.items(), values, strict=True):
        if not value:
            continue
        path = shipped.study_file(arguments.study)
        if path.name == TRACE or "size" not in tuned.load_study_file(path):
            remedy = "describe the nodes in the machine file"
            if flag == "--bandwidth":
                remedy = "give a link rate as in --slowdowns none,1Gbit"
            raise ConfigError(
                f"{flag} applies only to the standard benchmark, not to "
                f"{arguments.study}: {remedy}, or set {key} for a simulation"
            )
        if key in changed:
            raise ConfigError(f"{flag} determines {key}: remove one of the two")


def with_gpus_per_node(machine: "Machine", count: int) -> "Machine":
    """Return a machine whose jobs have `count` GPUs and ranks on each node."""
    from msgspec import structs

    if not machine.slurm:
        return structs.replace(machine, ranks_per_node=count)
    slurm = structs.replace(machine.slurm, gpus_per_node=count, ranks_per_node=count)
    return structs.replace(machine, slurm=slurm, ranks_per_node=count)


def check_requested_gpus(machine: "Machine", count: int) -> None:
    """Raise a `ConfigError` if a job would request other than `count` GPUs per node."""
    from dsgd_bench.batch.slurm import gpus

    requested = gpus.count_own_request(machine.slurm) if machine.slurm else 0
    if requested and requested != count:
        raise ConfigError(
            f"--gpus-per-node is {count}, but slurm.options or the template requests "
            f"{requested} per node with an option such as --gres: change that request, "
            "or remove --gpus-per-node and set slurm.ranks_per_node"
        )


def check_job_nodes(count: int | None, node_sizes: Sequence[int]) -> None:
    """Raise a `ConfigError` unless every node of a running job has `count` ranks."""
    for size in node_sizes:
        if count and size != count:
            raise ConfigError(
                f"--gpus-per-node is {count}, but the number of ranks on a node of "
                f"this job is {size}: start one rank per GPU, or remove the option"
            )

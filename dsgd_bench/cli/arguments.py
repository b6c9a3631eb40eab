"""Arguments and help layout that several commands share."""

import argparse
import json
import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, TypeAlias

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import files
from dsgd_bench.io.trial_folder import TRACE
from dsgd_bench.spec import argument_types

if TYPE_CHECKING:
    pass

Subparsers: TypeAlias = "argparse._SubParsersAction[argparse.ArgumentParser]"
"""The argparse object to which subcommands are added."""


MACHINE_HELP = "machine file, or the name of a shipped one"


def add_command(
    subparsers: Subparsers, name: str, description: str, *examples: str, **options: Any
) -> argparse.ArgumentParser:
    """Add a command whose help shows `description` and `examples`, without rewrapping.

    `options` are passed to ``add_parser``. Top-level commands omit ``help``, because
    `dsgd_bench.cli.dispatch.HELP_SECTIONS` lists them instead of argparse.
    """
    heading = "examples:" if len(examples) > 1 else "example:"
    return subparsers.add_parser(
        name,
        description=description,
        epilog="\n  ".join([heading, *examples]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
        **options,
    )


def format_section(title: str, summaries: Mapping[str, str]) -> str:
    """Format a help section that lists commands with their one-line summaries."""
    lines = (f"  {name:<12}{summary}" for name, summary in summaries.items())
    return "\n".join([f"{title}:", *lines])


class _NodesAction(argparse.Action):
    """The ``--nodes`` option, which is short for ``--set study.nodes=...``."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,  # noqa: ARG002
        namespace: argparse.Namespace,
        values: str | Sequence[Any] | None,
        option_string: str | None = None,  # noqa: ARG002
    ) -> None:
        namespace.nodes = [*(namespace.nodes or ()), *(values or ())]
        namespace.set = [*namespace.set, f"study.nodes={namespace.nodes}"]


class _SizeAction(argparse.Action):
    """The ``--size`` option, which is short for ``--set benchmark.size=...``."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,  # noqa: ARG002
        namespace: argparse.Namespace,
        values: str | Sequence[Any] | None,
        option_string: str | None = None,  # noqa: ARG002
    ) -> None:
        namespace.size = values
        namespace.set = [*namespace.set, f"benchmark.size={json.dumps(values)}"]


def add_study_arguments(
    command: argparse.ArgumentParser,
    description: str = "study file, or the name of a shipped study, such as sweep",
    *,
    nodes_of: Literal["job", "machine", "network"] = "job",
) -> None:
    """Add the study argument and the options that change the study.

    `nodes_of` says whose nodes give a study its size: those of the enclosing job (or of
    this host), of the machine file, or of the simulated network.
    """
    command.set_defaults(
        nodes_of=nodes_of,
        rank_nodes=(),
        gather_gpus=tuple,
        gather_places=tuple,
        fitted_sizes=(),
        shorthands={},
        node_gpus=None,
        node_bandwidth=None,
    )
    command.add_argument(
        "study",
        type=Path,
        help=f"{description}; or the {TRACE} of a trial, to repeat that trial",
    )
    command.add_argument(
        "--set",
        action="append",
        default=[],
        metavar="KEY=VALUE",
        help="override one key of the study, such as study.ranks=8; repeatable "
        "(default: no overrides)",
    )
    command.add_argument(
        "--nodes",
        type=argument_types.parse_node_counts,
        action=_NodesAction,
        metavar="N,N,...",
        help="run on each of these numbers of nodes (default: the sizes of the study)",
    )
    command.add_argument(
        "--size",
        action=_SizeAction,
        metavar="NAME",
        help="model of the study sweep (small or large) or standard (small, medium or "
        "large) (default: small for sweep, medium for standard)",
    )


def add_report_settings_option(command: argparse.ArgumentParser) -> None:
    """Add ``--set`` to a command that reads stored results."""
    command.add_argument(
        "--set",
        action="append",
        default=[],
        metavar="KEY=VALUE",
        help="predict the standard benchmark's hours for another model, as in "
        "benchmark.critical_batch=8192 (default: as in the latest trial)",
    )


def add_results_option(command: argparse.ArgumentParser) -> None:
    """Add the ``--results`` option."""
    command.add_argument(
        "--results",
        type=Path,
        default=Path("results"),
        help="root folder for results, with one subfolder per study (default: results)",
    )


def add_rerun_disturbed_option(command: argparse.ArgumentParser) -> None:
    """Add ``--rerun-disturbed`` to a command that measures."""
    command.add_argument(
        "--rerun-disturbed",
        action="store_true",
        help="also repeat the trials that earlier commands have left disturbed, or "
        "whose form a faulty probe chose; the old results are moved aside",
    )


def format_command_line(arguments: argparse.Namespace) -> str:
    """Return the command as typed, to which a report can add ``--rerun-disturbed``.

    It is empty inside an MPI job, because the launcher and its options are unknown.
    """
    from dsgd_bench.host import environment

    if environment.is_rank():
        return ""
    omitted = ("--rerun-disturbed", "--failed")
    words = [x for x in arguments.command_words if not x.startswith(omitted)]
    return shlex.join(["dsgd-bench", *words])


def add_mllog_option(command: argparse.ArgumentParser) -> None:
    """Add the ``--mllog`` option, which prints results in MLPerf's logging format."""
    command.add_argument(
        "--mllog",
        action="store_true",
        help="also print each trial in the MLPerf logging format",
    )


def add_machine_option(command: argparse.ArgumentParser) -> None:
    """Add the ``--machine`` option."""
    command.add_argument(
        "--machine",
        type=Path,
        help=f"{MACHINE_HELP} (default: this host, with default settings)",
    )


def add_ranks_option(command: argparse.ArgumentParser, verb: str) -> None:
    """Add the ``--ranks`` option that selects among the sizes of a study."""
    command.add_argument(
        "--ranks",
        type=argument_types.parse_rank_counts,
        action="extend",
        metavar="N,N,...",
        help=f"{verb} only the trials with these numbers of ranks; repeatable "
        "(default: all trials)",
    )


def check_output_file(
    option: str, path: Path | None, *, create_parent: bool = False
) -> None:
    """Check that an output file is writable before any time is spent on measuring.

    Parameters
    ----------
    option : str
        Command-line option that named the file, for the error message.
    path : Path or None
        The output file. None skips the check.

    Raises
    ------
    ConfigError
        If the parent folder is missing, or the path is not a writable file.
    """
    if path is None:
        return
    try:
        if create_parent:
            path.parent.mkdir(parents=True, exist_ok=True)
        files.check_writable(path)
    except OSError as error:
        raise ConfigError(
            f"{option} {path} cannot be written ({error.strerror}): choose a file in "
            "an existing folder with free space"
        ) from None

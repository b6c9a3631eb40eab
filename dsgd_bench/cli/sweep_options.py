"""The options of a study that trains: its algorithms, its slowdowns and its model."""

import argparse
import json
from collections.abc import Sequence
from typing import Any

from dsgd_bench.cli import critical_batch_option
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment
from dsgd_bench.io import printing
from dsgd_bench.io.phrases import join_names

Table = dict[str, Any]

MODEL_KEYS = {
    "--parameters": "compute.parameters",
    "--gradient-time": "compute.seconds",
    "--workload": "problem.workload",
    "--batch": "problem.batch",
    "--critical-batch": "problem.critical_batch",
    "--optimizer": "optimizer.kind",
    "--precision": "compute.precision",
    "--add": "benchmark.add",
}
"""The options that the standard benchmark shares, with their keys in other studies."""

EMULATION_KEYS = ("compute.mode", "compute.seconds", "compute.parameters")
"""The overrides that decide how a workload's gradients are timed."""


class OptionChange(str):
    """An override that the option `flag` has made, as opposed to ``--set``."""

    flag = ""


class _AxisAction(argparse.Action):
    """An option that is short for ``--set axes.NAME=[...]``."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,  # noqa: ARG002
        namespace: argparse.Namespace,
        values: Any,
        option_string: str | None = None,  # noqa: ARG002
    ) -> None:
        given = [name.strip() for name in values.strip("[]").split(",")]
        if not all(given):
            message = f"a name is empty: give {self.metavar} without spaces"
            raise argparse.ArgumentError(self, message)
        names = [*getattr(namespace, self.dest), *given]
        setattr(namespace, self.dest, names)
        listed = json.dumps(names, ensure_ascii=False)
        namespace.set = [*namespace.set, f"axes.{self.dest}={listed}"]


def add_axis_options(command: argparse.ArgumentParser) -> None:
    """Add ``--algorithms`` and ``--slowdowns`` to a command that has ``--set``."""
    group = command.add_argument_group("the sweep's axes, besides --nodes")
    group.add_argument(
        "--algorithms",
        action=_AxisAction,
        default=(),
        metavar="A,A,...",
        help="algorithms to compare with the best all-reduce, by name or printed name, "
        "such as adpsgd,SGP, or as FILE:NAME (default: those of the study)",
    )
    group.add_argument(
        "--slowdowns",
        action=_AxisAction,
        default=(),
        metavar="S,S,...",
        help="conditions: none, a straggler's factor such as 4x, delays, "
        "large-messages, or a link rate such as 1Gbit (default: those of the study)",
    )


def reject_for_benchmark(arguments: argparse.Namespace) -> None:
    """Raise a `ConfigError` if the standard benchmark is given an axis of the sweep."""
    for name, key in (("algorithms", "algorithm.kind"), ("slowdowns", "slowdown.kind")):
        if getattr(arguments, name):
            raise ConfigError(
                f"--{name} does not apply to the standard benchmark: name the study "
                f"sweep, or use --set {key}=A,B"
            )


def describe_model(arguments: argparse.Namespace, tables: Table) -> None:
    """Turn the options that describe a model into overrides of a study that trains.

    A command may read its study again, and then finds nothing left to turn.
    """
    flags = {x.flag for x in arguments.set if isinstance(x, OptionChange)}
    flags |= critical_batch_option.imply_flag(arguments, tables)
    is_diluted = critical_batch_option.selects_stand_in(arguments, tables, flags)
    model_keys = (
        MODEL_KEYS | {"--batch": "problem.model_batch"} if is_diluted else MODEL_KEYS
    )
    changes = []
    for change in arguments.set:
        if isinstance(change, OptionChange):
            changes.append(f"{model_keys[change.flag]}={change.partition('=')[2]}")
        else:
            changes.append(change)
    keys = {change.partition("=")[0].strip() for change in changes}
    compute = _read_section(tables, "compute")
    is_emulated = compute.get("mode") == "emulated"
    keeps_time = is_emulated and "seconds" in compute and "compute.seconds" not in keys
    notes = critical_batch_option.describe_plain_batch(tables, flags, keys)
    implied = []  # the user's own overrides follow these
    if "--critical-batch" in flags:
        implied.append(f'problem.kind="{critical_batch_option.KIND}"')
    if "--gradient-time" in flags and not is_emulated:
        implied.append('compute.mode="emulated"')
    if "--parameters" in flags and keeps_time:
        notes.append(
            f"a gradient still takes the study's {compute['seconds']} s: give that of "
            "the large model with --gradient-time"
        )
    if "--workload" in flags:
        implied.append('problem.kind="torch"')
        notes += _describe_defaults(tables, keys)
        is_open = keys.isdisjoint(EMULATION_KEYS) and "parameters" not in compute
        is_simulated = getattr(arguments, "nodes_of", "") == "network"
        if is_open and not is_simulated:
            implied.append('compute.mode="measured"')
        elif is_open and keeps_time:
            notes.append(
                "a simulation does not time gradients, so each takes the study's "
                f"{compute['seconds']} s: give your model's with --gradient-time"
            )
    arguments.set = [*implied, *changes]
    for note in () if environment.launcher_rank() else notes:
        printing.print_stderr(f"dsgd-bench: {note}")


def _describe_defaults(tables: Table, keys: set[str]) -> Sequence[str]:
    """Return a note if a workload keeps settings that were meant for another model."""
    problem, kept = _read_section(tables, "problem"), {}
    if "optimizer.kind" not in keys:
        kind = _read_section(tables, "optimizer").get("kind", "sgd")
        kept["--optimizer"] = f"optimizer {kind}"
    if "problem.batch" not in keys and "batch" in problem:
        kept["--batch"] = f"batch of {problem['batch']} per rank"
    if not kept or "workload" in problem:
        return []
    settings, flags = join_names(list(kept.values())), join_names(list(kept))
    return [f"the workload keeps the study's {settings}: give yours with {flags}"]


def _read_section(tables: Table, name: str) -> Table:
    section = tables.get(name)
    return section if isinstance(section, dict) else {}

"""The options of a study that trains: its algorithms, its slowdowns and its model.

Every option here is short for ``--set KEY=VALUE``, so Python and submitted jobs need
only the key. To add an option of the sweep:

1. Add its study key as `spec.trial` describes, unless the key exists.
2. If it selects cells, as ``--slowdowns`` does, declare it in `add_axis_options`. Add
   its field to `config.overrides.axes.AxesSpec`, apply it in ``select`` there, and list
   it in `reject_for_benchmark`.
3. If it describes the model, add a ``Shorthand`` to `benchmark_options.OPTIONS`, and
   its key to `MODEL_KEYS`. Declare any other option beside ``--probe-forms`` in
   `benchmark_options.add_benchmark_options`.
4. Keep its rules out of ``cli/``, so that Python follows them too. Further overrides
   that it implies belong in `config.overrides.model_options`, other changes of the
   tables in `config.overrides.passes`, and whatever depends on the machine in
   `study.preparation`.
5. List it in `HELP_GROUPS`, with a help text of one sentence.
6. Add a test in ``tests/unit/config/overrides``, and run ``make reference``.

An option that sets no key has a module of its own, such as `repeat_option` for
``--confirm``.
"""

import argparse
import json
from collections.abc import Sequence
from typing import Any

from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment
from dsgd_bench.io import printing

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

HELP_GROUPS = {
    "the sweep": (
        *("--algorithms", "--slowdowns", "--nodes", "--contenders", "--confirm"),
        *("--probe-forms", "--add", "--add-set"),
    ),
    "your model (--batch, --parameters and --gradient-time also take a list)": (
        *("--workload", "--optimizer", "--batch", "--target-steps", "--precision"),
        *("--parameters", "--gradient-time", "--critical-batch"),
    ),
}
"""The headings with which a command's help begins, and their options."""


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
    command.add_argument(
        "--algorithms",
        action=_AxisAction,
        default=(),
        metavar="A,A,...",
        help="compare these algorithms with the best all-reduce, such as adpsgd,sgp or "
        "FILE:NAME (default: those of the study)",
    )
    command.add_argument(
        "--slowdowns",
        action=_AxisAction,
        default=(),
        metavar="S,S,...",
        help="run under these conditions, such as none, 4x for a straggler, delays, "
        "delays:20%%, large-messages or 1Gbit (default: those of the study; none for "
        "sweep --workload)",
    )


def show_first(command: argparse.ArgumentParser) -> None:
    """Move a command's options of the `HELP_GROUPS` to the start of its help."""
    command.usage = "%(prog)s study [options]"
    # argparse has no public way to order its groups, or to move an option.
    groups = command._action_groups
    _, general, *_ = groups
    unmoved = general._group_actions
    by_flag = {action.option_strings[0]: action for action in unmoved}
    for title, flags in HELP_GROUPS.items():
        group = command.add_argument_group(title)
        groups.insert(groups.index(general), groups.pop())
        for action in filter(None, map(by_flag.get, flags)):
            unmoved.remove(action)
            group._group_actions.append(action)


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
    from dsgd_bench.config import sweep
    from dsgd_bench.config.overrides import model_options

    flags = {x.flag for x in arguments.set if isinstance(x, OptionChange)}
    others = [x for x in arguments.set if not _is_option(x, "--batch")]
    written = _rename_keys(others, MODEL_KEYS)
    relevant = [x for x in written if x.lstrip().startswith(model_options.SECTIONS)]
    if getattr(arguments, "compute_from", None):
        relevant.append('compute.mode="resampled"')
    model = model_options.describe_model(
        tables,
        sweep.override({}, relevant),
        flags,
        is_simulated=getattr(arguments, "nodes_of", "") == "network",
        name=str(arguments.study),
    )
    implied = [f'{key}="{value}"' for key, value in model.implied.items()]
    keys = MODEL_KEYS | {"--batch": model.batch_key}
    arguments.set = [*implied, *_rename_keys(arguments.set, keys)]
    for note in () if environment.launcher_rank() else model.notes:
        printing.print_stderr(f"dsgd-bench: {note}")


def _is_option(change: str, flag: str) -> bool:
    return isinstance(change, OptionChange) and change.flag == flag


def _rename_keys(changes: Sequence[str], keys: dict[str, str]) -> list[str]:
    """Return the changes, with the key of each option taken from `keys`."""
    renamed = []
    for change in changes:
        if isinstance(change, OptionChange):
            renamed.append(f"{keys[change.flag]}={change.partition('=')[2]}")
        else:
            renamed.append(change)
    return renamed

"""Options that give the standard benchmark a user's model and algorithms.

Each is short for ``--set`` with a study key, so submitted jobs need nothing else.
"""

import argparse
import json
import re
from collections.abc import Callable
from typing import Any, NamedTuple

from dsgd_bench.errors import ConfigError
from dsgd_bench.io.trial_folder import TRACE
from dsgd_bench.spec import argument_types, model_size
from dsgd_bench.spec.ranges import MAX_VECTOR_LENGTH

DESCRIPTION = """\
For the study standard. Several values, as in --gradient-time 0.1,0.4, get one
answer each; --set 'slowdown.factor=[2,10]' varies the stragglers. For PDF
figures, then run: dsgd-bench report results/standard --figure-format pdf"""

WIDER_TEMPLATE = "problem.width=256"
"""The setting that gives the workload template enough parameters to be ranked."""

MAX_SECONDS_WITHOUT_UNIT = 10
"""A longer gradient time without a unit is probably meant in milliseconds."""


def _parse_parameters(text: str) -> int:
    count = model_size.parse_parameters(text)
    if count > MAX_VECTOR_LENGTH:
        raise ConfigError(
            f"a model of {4 * count / 1e9:,.0f} GB is too large, because every rank "
            "keeps several copies in its memory: give at most "
            f"{model_size.format_parameters(MAX_VECTOR_LENGTH)} parameters, or use "
            "dsgd-bench recommend, which shards large models"
        )
    return count


def _parse_gradient_time(text: str) -> float:
    seconds = argument_types.parse_duration(text)
    if seconds > MAX_SECONDS_WITHOUT_UNIT and not text.strip()[-1].isalpha():
        raise ConfigError(
            f"{seconds:g} has no unit, and is unusually long in seconds: write "
            f"{seconds:g}ms or {seconds:g}s"
        )
    return seconds


def _parse_algorithm(text: str) -> str:
    file, _, name = text.rpartition(":")
    if text.endswith(".py") or (file and not name.isidentifier()):
        raise ConfigError(
            f"{text!r:.80} names no function: write FILE:NAME with the name that "
            "follows def, as in mine.py:my_sgd"
        )
    return text


class Shorthand(NamedTuple):
    """An option that sets one study key; if it `sweeps`, to any number of values.

    A list that matches the pattern `ambiguity` could also be one number.
    """

    key: str
    parse: Callable[[str], Any]
    metavar: str
    help: str
    sweeps: bool = False
    ambiguity: str = ""


OPTIONS = {
    "--parameters": Shorthand(
        "problem.dimension",
        _parse_parameters,
        "N",
        "parameters of your model, such as 124M or 1.5B (default: the model of --size)",
        sweeps=True,
    ),
    "--gradient-time": Shorthand(
        "compute.seconds",
        _parse_gradient_time,
        "S",
        "time of one forward and backward pass over --batch, such as 0.25 or 250ms "
        "(default: measured for --workload, otherwise that of --size)",
        sweeps=True,
        ambiguity=r"\d\s*,\s*[\d.]+\s*(?![eE])[^\W\d]",  # 1,250ms or 1,5s
    ),
    "--batch": Shorthand(
        "problem.batch",
        model_size.parse_samples,
        "N",
        "samples in one pass of one rank (default: that of --size)",
        sweeps=True,
        ambiguity=r"(\b\d\d?,\d+|\d,\d{3})\s*[kKmMbBtT]",  # 1,5K, but not 512,1K
    ),
    "--workload": Shorthand(
        "problem.workload",
        str,
        "FILE:NAME",
        "compute the real gradients of a PyTorch model, instead of --parameters; see "
        "dsgd-bench new workload (default: none)",
    ),
    "--critical-batch": Shorthand(
        "benchmark.critical_batch",
        model_size.parse_samples,
        "N",
        "global batch at which all-reduce needs twice the --samples (default: the "
        "answer states its assumption)",
    ),
    "--samples": Shorthand(
        "benchmark.samples",
        model_size.parse_samples,
        "N",
        "samples that all-reduce needs to reach your target with a small batch, such "
        "as 10M (default: your model's times are relative to all-reduce)",
    ),
    "--add": Shorthand(
        "benchmark.add",
        _parse_algorithm,
        "FILE:NAME",
        "also rank this algorithm, which may be built in; repeatable; see dsgd-bench "
        "new algorithm (default: none)",
        sweeps=True,
    ),
}

REPORT_OPTIONS = ("--critical-batch", "--samples")
"""The options that also apply to stored results."""


class _ShorthandAction(argparse.Action):
    def __call__(
        self,
        parser: argparse.ArgumentParser,  # noqa: ARG002
        namespace: argparse.Namespace,
        values: Any,
        option_string: str | None = None,  # noqa: ARG002
    ) -> None:
        flag = self.option_strings[0]
        try:
            parsed = _parse_values(OPTIONS[flag], values)
        except (ConfigError, argparse.ArgumentTypeError) as error:
            raise argparse.ArgumentError(self, str(error)) from None
        if flag == "--add":
            _set_added(namespace, [*namespace.added, *parsed])
            parsed = [*namespace.shorthands.get(flag, ()), *parsed]
        else:
            value = json.dumps(parsed if parsed[1:] else parsed[0], ensure_ascii=False)
            namespace.set = [*namespace.set, f"{OPTIONS[flag].key}={value}"]
        namespace.shorthands = namespace.shorthands | {flag: parsed}
        if flag == "--parameters":  # first, so that a name from --set replaces it
            namespace.set.insert(0, 'benchmark.model=""')


class _AddedSettingAction(argparse.Action):
    def __call__(
        self,
        parser: argparse.ArgumentParser,  # noqa: ARG002
        namespace: argparse.Namespace,
        values: Any,
        option_string: str | None = None,  # noqa: ARG002
    ) -> None:
        from dsgd_bench.config import sweep

        if not namespace.added or "=" not in values:
            raise argparse.ArgumentError(
                self,
                "write KEY=VALUE after an algorithm, as in --add dpsgd --add-set "
                "graph=complete",
            )
        *others, last = namespace.added
        table = last if isinstance(last, dict) else {"kind": last}
        change = f"algorithm.{values.removeprefix('algorithm.')}"
        try:
            changed = sweep.override({"algorithm": table}, [change])
            _set_added(namespace, [*others, changed["algorithm"]])
        except (ConfigError, TypeError) as error:  # the latter for a date
            raise argparse.ArgumentError(self, str(error)) from None


def _set_added(namespace: argparse.Namespace, added: list[Any]) -> None:
    """Set ``benchmark.add`` to a list of kinds and [[algorithm]] tables."""
    from dsgd_bench.config.to_toml import format_value

    namespace.added = added
    namespace.set = [*namespace.set, f"benchmark.add={format_value(added)}"]


def _parse_values(option: Shorthand, text: str) -> list[Any]:
    if not text.strip():
        raise ConfigError(f"the value is empty: give {option.metavar}")
    if not option.sweeps:
        return [option.parse(text)]
    if re.search(r"\d,0\d\d|^0,\d", text):
        raise ConfigError(
            f"{text!r:.40} seems to be one number, but commas separate values: write "
            "1024 or 0.25"
        )
    values = [*dict.fromkeys(map(option.parse, text.strip("[]").split(",")))]
    if option.ambiguity and re.search(option.ambiguity, text):
        raise ConfigError(
            f"the comma in {text!r:.40} is ambiguous: write one number without a "
            "comma, or a list in which all values have a unit or none has"
        )
    return values


def add_benchmark_options(
    command: argparse.ArgumentParser, *, for_report: bool = False
) -> None:
    """Add the options to a command that has ``--set``."""
    command.set_defaults(shorthands={}, added=[])
    group = (
        command.add_argument_group("your model")
        if for_report
        else command.add_argument_group("your model and your algorithm", DESCRIPTION)
    )
    for flag in REPORT_OPTIONS if for_report else OPTIONS:
        option = OPTIONS[flag]
        group.add_argument(
            flag, action=_ShorthandAction, metavar=option.metavar, help=option.help
        )
    if not for_report:
        group.add_argument(
            "--add-set",
            action=_AddedSettingAction,
            metavar="KEY=VALUE",
            help="change a setting of only the algorithm in the preceding --add, such "
            "as graph=complete; repeatable (default: its own defaults)",
        )


def check_benchmark_options(arguments: argparse.Namespace) -> None:
    """Raise a `ConfigError` if the options do not suit each other or the study."""
    from dsgd_bench.config import shipped, tuned

    given = arguments.shorthands
    if not given or arguments.study.name == TRACE:  # a trace rejects every override
        return
    if "size" not in tuned.load_study_file(shipped.study_file(arguments.study)):
        flag = next(iter(given))
        key = OPTIONS[flag].key
        remedy = "remove it" if key.startswith("benchmark.") else f"use --set {key}=..."
        raise ConfigError(
            f"{flag} applies only to the standard benchmark, not to {arguments.study}: "
            f"name the study standard, or {remedy}"
        )
    if "--parameters" in given and "--workload" in given:
        raise ConfigError(
            "--workload and --parameters both give the model: remove one of them"
        )


def check_plugin_options(arguments: argparse.Namespace) -> None:
    """Raise a `ConfigError` that names the option whose plug-in cannot be used."""
    from dsgd_bench.algorithms import ALGORITHMS
    from dsgd_bench.config import pinning, shipped
    from dsgd_bench.spec.schema import did_you_mean

    for flag, registry in (("--add", ALGORITHMS), ("--workload", None)):
        for given in arguments.shorthands.get(flag, ()):
            folder = shipped.study_file(arguments.study).parent
            try:
                name = pinning.resolve_name(registry, given, folder)
                is_unknown = registry is not None and registry.get(name) is None
            except ConfigError as error:
                raise ConfigError(f"{flag} {given}: {error}") from None
            if is_unknown:
                raise ConfigError(
                    f"{flag} {given}{did_you_mean(given, [*ALGORITHMS])} is not an "
                    "algorithm: give FILE.py:NAME, or a name from dsgd-bench list"
                )

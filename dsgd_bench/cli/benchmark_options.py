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
    """An option that sets one study key; if it `sweeps`, to any number of values."""

    key: str
    parse: Callable[[str], Any]
    metavar: str
    help: str
    sweeps: bool = False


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
    ),
    "--batch": Shorthand(
        "problem.batch",
        model_size.parse_samples,
        "N",
        "samples in one pass of one rank (default: that of --size)",
        sweeps=True,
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
            parsed = [*namespace.shorthands.get(flag, ()), *parsed]
        namespace.shorthands = namespace.shorthands | {flag: parsed}
        value = json.dumps(parsed if parsed[1:] else parsed[0], ensure_ascii=False)
        namespace.set = [*namespace.set, f"{OPTIONS[flag].key}={value}"]
        if flag == "--parameters":  # first, so that a name from --set replaces it
            namespace.set.insert(0, 'benchmark.model=""')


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
    return [*dict.fromkeys(map(option.parse, text.strip("[]").split(",")))]


def add_benchmark_options(
    command: argparse.ArgumentParser, *, for_report: bool = False
) -> None:
    """Add the options to a command that has ``--set``."""
    command.set_defaults(shorthands={})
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

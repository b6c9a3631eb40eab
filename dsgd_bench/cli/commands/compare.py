"""The ``compare`` command: performance regressions between two sets of runs."""

import argparse
import re
from typing import TYPE_CHECKING

from dsgd_bench.cli.arguments import Subparsers, add_command
from dsgd_bench.cli.exit_codes import FAILED, REGRESSION, VERIFICATION_FAILED
from dsgd_bench.cli.study_options import add_report_options
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import printing
from dsgd_bench.spec.argument_types import MAX_QUOTED_CHARS

if TYPE_CHECKING:
    from dsgd_bench.tools.history.run_set import RunSet

PERCENT_PATTERN = re.compile(r"(\d{1,6}(?:\.\d{1,6})?)\s*(%?)")

DESCRIPTION = """\
Compare two sets of results and show which configurations have become
significantly faster or slower."""


def _parse_percentage(text: str) -> float:
    """Parse a percentage such as "5%" into a fraction (0.05)."""
    match = PERCENT_PATTERN.fullmatch(text.strip())
    if not match or (not match[2] and 0 < float(match[1]) < 1):  # 0.05 may mean 5 %
        raise argparse.ArgumentTypeError(
            f"{text[:MAX_QUOTED_CHARS]!r} is not a percentage: write it as in 5%"
        )
    return float(match[1]) / 100.0


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "compare",
        DESCRIPTION,
        "dsgd-bench compare before/smoke after/smoke",
        "dsgd-bench compare archive.db@2026-12-01 results/smoke --fail-above 5%",
    )
    command.add_argument(
        "before",
        help="baseline: a results folder, such as before/smoke, or runs in an "
        "archive, such as archive.db@2026-12-01",
    )
    command.add_argument(
        "after", help="results to compare with the baseline, in either form"
    )
    command.add_argument(
        "--fail-above",
        type=_parse_percentage,
        metavar="PERCENT",
        help="exit non-zero if a run failed, or if any configuration is "
        "significantly slower by more than this percentage, such as 5%% "
        "(default: no limit)",
    )
    add_report_options(command)
    command.set_defaults(handler=execute)


def _read_runs(text: str) -> "RunSet":
    """Return the runs in a results folder, or the selected runs of an archive."""
    from dsgd_bench.tools.history import archive, run_set

    path, filters = archive.split_selectors(text)
    if path.is_file():
        return archive.read_archive(path, filters)
    if filters:
        raise ConfigError(
            f"{path} is not an archive, so runs cannot be selected with @"
        )
    return run_set.read_runs(path)


def execute(arguments: argparse.Namespace) -> int:
    """Print the changes; with ``--fail-above``, return non-zero on a regression."""
    from dsgd_bench.config import report_settings
    from dsgd_bench.tools.history.regression_report import RunComparison

    settings = report_settings.read_changes(arguments.set)
    before, after = (
        _read_runs(text).with_settings(settings)
        for text in (arguments.before, arguments.after)
    )
    comparison = RunComparison.of(before, after, arguments.fail_above)
    printing.print_lines(comparison.lines())
    printing.print_lines(comparison.terminal().split("\n"))
    if arguments.fail_above is None:
        return 0
    if after.failed:
        return FAILED
    if comparison.invalid_results:
        return VERIFICATION_FAILED
    if comparison.too_few_repeats:
        raise ConfigError(
            f"--fail-above could never fail: {comparison.too_few_repeats}"
        )
    return REGRESSION if comparison.regressions else 0

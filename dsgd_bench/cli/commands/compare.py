"""The ``compare`` command: performance regressions between two sets of runs."""

import argparse
import re
from typing import TYPE_CHECKING

from dsgd_bench.bench.flags import SHOWN
from dsgd_bench.cli.verb_parts import FAILED, INVALID, SLOWER, Verbs, add_command
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import printing

if TYPE_CHECKING:
    from dsgd_bench.history.run_set import RunSet

PERCENT = re.compile(r"(\d{1,6}(?:\.\d{1,6})?)\s*%")

DESCRIPTION = """\
Compare two sets of results and show which configurations have become
significantly faster or slower."""


def _share(text: str) -> float:
    """Parse a percentage such as "5%" into a fraction (0.05)."""
    found = PERCENT.fullmatch(text.strip())
    if not found:
        raise argparse.ArgumentTypeError(
            f"{text[:SHOWN]!r} is not a percentage: write it as in 5%"
        )
    return float(found[1]) / 100.0


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = add_command(
        verbs,
        "compare",
        DESCRIPTION,
        "dsgd-bench compare before/smoke after/smoke",
        "dsgd-bench compare archive.db@2026-12-01 results/smoke --fail-above 5%",
    )
    verb.add_argument(
        "before",
        help="baseline: a results folder, such as before/smoke, or runs in an "
        "archive, such as archive.db@2026-12-01",
    )
    verb.add_argument(
        "after", help="results to compare with the baseline, in either form"
    )
    verb.add_argument(
        "--fail-above",
        type=_share,
        metavar="PERCENT",
        help="exit non-zero if a run failed, or if any configuration is "
        "significantly slower by more than this percentage, such as 5%% "
        "(default: no limit)",
    )
    verb.set_defaults(verb=compare)


def _read(text: str) -> "RunSet":
    """Return the runs in a results folder, or the selected runs of an archive."""
    from dsgd_bench.history import archive, run_set

    path, words = archive.split_selectors(text)
    if path.is_file():
        return archive.read_archive(path, words)
    if words:
        raise ConfigError(
            f"{path} is not an archive, so runs cannot be selected with @"
        )
    return run_set.read_runs(path)


def compare(arguments: argparse.Namespace) -> int:
    """Print the changes; with ``--fail-above``, return non-zero on a regression."""
    from dsgd_bench.history.regression_report import RunComparison

    before, after = _read(arguments.before), _read(arguments.after)
    found = RunComparison.of(before, after, arguments.fail_above)
    printing.print_lines(found.lines())
    printing.print_lines(found.terminal().split("\n"))
    if arguments.fail_above is None:
        return 0
    if after.failed:
        return FAILED
    if after.invalid:
        return INVALID
    if found.too_few_repeats:
        raise ConfigError(f"--fail-above could never fail: {found.too_few_repeats}")
    return SLOWER if found.regressions else 0

"""The ``verify`` command: integrity check of a bundle."""

import argparse
from contextlib import suppress
from math import inf
from pathlib import Path

from dsgd_bench.cli.arguments import Subparsers, add_command
from dsgd_bench.cli.exit_codes import VERIFICATION_FAILED
from dsgd_bench.io import printing

DESCRIPTION = """\
Check the checksums, runs and report of a bundle."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the ``verify`` subcommand to the parser."""
    command = add_command(
        subparsers, "verify", DESCRIPTION, "dsgd-bench verify smoke.tar.gz"
    )
    command.add_argument("bundle", type=Path, help="file written by dsgd-bench bundle")
    command.add_argument(
        "--max-size",
        type=_parse_megabytes,
        metavar="MB",
        help="maximum unpacked size in megabytes (default: 100 times the file "
        "size, at least 64 and at most 16000)",
    )
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Check a bundle and print the tables recomputed from its traces."""
    from dsgd_bench.tools.bundles import bundle as bundles

    checked = bundles.check_bundle(arguments.bundle, arguments.max_size)
    printing.print_lines(checked.report.summary().split("\n"))
    printing.print_line(f"{checked.files} files match their checksums")
    study_status = checked.report.status()
    checks = [check for trial in study_status.verified for check in trial.checks]
    failed = sum(not check.passed for check in checks)
    printing.print_line(
        f"{len(checks)} checks of {len(study_status.verified)} runs, {failed} failed"
    )
    printing.print_lines(
        f"not compared: {part}"
        for part in checked.skipped[: bundles.MAX_LISTED_DIFFERENCES]
    )
    if len(checked.skipped) > bundles.MAX_LISTED_DIFFERENCES:
        printing.print_line(
            f"not compared: {len(checked.skipped) - bundles.MAX_LISTED_DIFFERENCES} "
            "more parts"
        )
    if changed := checked.changed_verdicts:
        printing.print_lines(
            f"changed: {change}" for change in changed[: bundles.MAX_LISTED_DIFFERENCES]
        )
        printing.print_line(
            "another release wrote the bundle, so its verdicts and predictions need "
            f"not match ({len(changed)} changed); the report above has this release's"
        )
    printing.print_lines(
        f"differs: {difference}"
        for difference in checked.differences[: bundles.MAX_LISTED_DIFFERENCES]
    )
    if not checked.differences:
        printing.print_line(
            f"all {checked.values} compared values of the report match the traces"
        )
    return VERIFICATION_FAILED if checked.differences or study_status.invalid else 0


def _parse_megabytes(text: str) -> int:
    """Convert the value of ``--max-size`` to bytes."""
    with suppress(ValueError):
        if 0 < (size := float(text) * 1e6) < inf:
            return int(size)
    raise argparse.ArgumentTypeError(f"{text!r} is not a positive number of megabytes")

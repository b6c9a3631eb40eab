"""The internal ``smoke`` command: the first result, which ``make smoke`` prints."""

import argparse
import os
import shlex
import shutil
import sys
from pathlib import Path

from dsgd_bench.cli.arguments import Subparsers, add_command
from dsgd_bench.cli.exit_codes import FAILED, TARGET_MISSED
from dsgd_bench.io import printing
from dsgd_bench.spec.machine import Machine

DESCRIPTION = """\
Internal: run the trials of the study smoke that have a straggler, and summarize
them on one screen. make smoke runs it."""

STRAGGLER = "slowdown.factor=4"
FOLDER = Path("results/smoke")


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(subparsers, "smoke", DESCRIPTION, "dsgd-bench smoke")
    command.set_defaults(handler=execute)


def execute(_: argparse.Namespace) -> int:
    """Run the trials in one MPI job, since starting ranks takes as long as a trial."""
    from dsgd_bench import config, report
    from dsgd_bench.cli.study_outcome import print_machine_readable
    from dsgd_bench.config.identity import trial_id
    from dsgd_bench.report.first_result import format_first_result
    from dsgd_bench.study.ranks.rank_process import launch_subcommand

    progress, output = list[str](), list[str]()

    def show_progress(line: str) -> None:
        if line.startswith("[") and ": finished" in line:
            progress.append(line)
            printing.print_stderr(line)
        else:
            output.append(line)

    trials = config.read_study("smoke", [STRAGGLER]).trials
    ranks, command = trials[0].ranks, ["run", "smoke", "--set", STRAGGLER]
    printing.print_stderr(f"Running on {ranks} ranks: dsgd-bench {shlex.join(command)}")
    code = launch_subcommand(Machine(), ranks, command, show_progress)
    if code not in (0, TARGET_MISSED):
        printing.print_lines([*output, "The smoke test failed: run dsgd-bench doctor."])
        return FAILED

    found = report.read_report(FOLDER, ids=set(map(trial_id, trials)))
    is_piped = not printing.is_terminal()
    print_machine_readable(found.status(), "current", mllog=False, fom=is_piped)
    screen = format_first_result(found.studies[0], is_new=bool(progress))
    # The next command must suit any machine, and an inactive environment too.
    program = str(Path(sys.executable).with_name("dsgd-bench"))
    is_active = shutil.which("dsgd-bench") == program
    name = "dsgd-bench" if is_active else shlex.quote(os.path.relpath(program))
    next_command = f"{name} simulate standard --nodes 4"
    printing.print_lines(["", *screen.split("\n"), f"Next    {next_command}"])
    if is_piped:
        printing.print_line(found.status().sentinel())
    return 0

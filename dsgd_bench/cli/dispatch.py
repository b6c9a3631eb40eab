"""Top-level argument parser, command dispatch and error handling."""

import argparse
import errno
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, NoReturn

from dsgd_bench import __version__
from dsgd_bench.cli import unknown_options
from dsgd_bench.cli.arguments import Subparsers, format_section
from dsgd_bench.cli.exit_codes import FAILED, INTERRUPTED, STOPPED, USAGE_ERROR
from dsgd_bench.errors import ConfigError, DsgdError, StoppedError, TrialError
from dsgd_bench.host import environment
from dsgd_bench.io import printing
from dsgd_bench.io.escape import printable
from dsgd_bench.plugins.registry import Registry
from dsgd_bench.spec.schema import did_you_mean

COMMANDS = Registry[Callable[[Subparsers], None]](
    "dsgd_bench.cli.commands",
    {
        "run": "run.add_parser",
        "simulate": "simulate.add_parser",
        "recommend": "recommend.add_parser",
        "replay": "replay.add_parser",
        "timeline": "timeline.add_parser",
        "plan": "plan.add_parser",
        "tune": "tune.add_parser",
        "efficiency": "efficiency.add_parser",
        "papers": "papers.add_parser",
        "submit": "submit.add_parser",
        "status": "status.add_parser",
        "report": "report.add_parser",
        "compare": "compare.add_parser",
        "bundle": "bundle.add_parser",
        "verify": "verify.add_parser",
        "archive": "archive.add_parser",
        "history": "history.add_parser",
        "list": "listing.add_parser",
        "new": "new.add_parser",
        "data": "data.add_parser",
        "check": "check.add_parser",
        "doctor": "doctor.add_parser",
        "bench": "bench.add_parser",
        "probe": "probe.add_parser",
        "smoke": "smoke.add_parser",
        "worker": "worker.add_parser",
        "check-rank": "check_rank.add_parser",
        "doctor-rank": "doctor_rank.add_parser",
        "bench-rank": "bench_rank.add_parser",
    },
)
"""Registry of the functions that add each subcommand. The last four subcommands are
internal: the suite launches them on ranks."""

RANK_COMMANDS = ("run", "probe", "worker", "check-rank", "doctor-rank", "bench-rank")
"""The commands whose processes form one MPI job if a launcher starts them."""

STUDY_COMMANDS = ("run", "simulate", "submit", "tune", "efficiency", "papers", "smoke")
"""The commands that start a study."""

MAIN_COMMANDS = {
    "smoke": "check the installation",
    "new": "write a study, machine file, algorithm or problem to edit",
    "run": "run a study on MPI",
    "simulate": "run a study in the simulator",
    "submit": "send a study to Slurm",
    "status": "show the progress of a study and its jobs",
    "report": "write a study's tables, figures and HTML page",
}
"""The commands that ``--help`` describes, with their summaries."""

FURTHER_COMMANDS = {
    "prepare": {
        "list": "list studies, algorithms, problems and other components",
        "data": "download and verify public data sets",
        "plan": "estimate the memory use, traffic and duration of a study",
        "tune": "search the best settings of every algorithm in a study",
        "check": "run the contract tests on an algorithm",
    },
    "diagnose": {
        "doctor": "check the MPI library, launcher, cores and HDF5",
        "probe": "measure a machine profile for the simulator",
        "bench": "run microbenchmarks of the suite itself",
    },
    "predict": {
        "recommend": "predict the fastest algorithm for a machine and workload",
        "efficiency": "measure how many samples each algorithm needs",
        "papers": "test the claims of AD-PSGD, DASGD, SGP and OD-SGD",
    },
    "analyze": {
        "replay": "attribute a run's time to stragglers and the network",
        "timeline": "export a run for Perfetto or Chrome's trace viewer",
        "compare": "find regressions between two sets of results",
        "history": "show archived timings by commit",
    },
    "store": {
        "archive": "store timings in an SQLite database",
        "bundle": "pack results, report and checksums into one file",
        "verify": "check a bundle",
    },
}
"""The groups of commands that ``--help`` only names; the manual has the summaries."""

HELP_SECTIONS = {"main commands": MAIN_COMMANDS, **FURTHER_COMMANDS}
"""All but the internal commands: title -> command -> summary."""

PUBLIC_COMMANDS = [name for group in HELP_SECTIONS.values() for name in group]

DESCRIPTION = """\
Find out which distributed SGD algorithm reaches a target first on your cluster.

examples:
  dsgd-bench run sweep               # start here: train and rank the algorithms
  mpiexec -n 8 dsgd-bench run sweep  # the same on the ranks of your job
  dsgd-bench smoke                   # only check the installation"""

EPILOG = "Each command has its own help, such as: dsgd-bench run --help"

OUTPUT_ERRNOS = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.EBADF)
"""Error numbers that indicate a full or unusable standard output."""


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command and return its exit status.

    - 0: success.
    - 1: a trial failed, or output could not be written (broken pipe, full disk).
    - 2: the command line, study or machine file is invalid.
    - 3: a finished trial failed verification.
    - 4: a trial did not reach its target.
    - 5: a configuration has slowed down by more than the allowed amount.
    - 75: stopped before the enclosing batch job ended; the study can be resumed.
    - 130: interrupted.

    If several apply, the order of precedence is 130, 2, 75, 1, 3, 4, 5.
    """
    printing.prepare_streams()
    try:
        argv = sys.argv[1:] if argv is None else argv
        typed = argparse.Namespace(command_words=tuple(argv))
        arguments = parser(argv[0] if argv else "").parse_args(argv, typed)
        environment.check_working_directory()
        if argv[0] in STUDY_COMMANDS:
            environment.reject_torchrun(argv)
        if argv[0] not in RANK_COMMANDS:
            _warn_of_copies(argv[0])
        status = int(arguments.handler(arguments))
        printing.flush()  # a write error during interpreter exit would go unreported
        return status
    except DsgdError as error:
        printing.print_stderr(f"dsgd-bench: {error}")
        if isinstance(error, TrialError):
            return FAILED
        return STOPPED if isinstance(error, StoppedError) else USAGE_ERROR
    except KeyboardInterrupt as interrupt:
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # ignore a second Ctrl-C
        printing.print_stderr("dsgd-bench: interrupted; finished trials are kept")
        for note in getattr(interrupt, "__notes__", ()):
            printing.print_stderr(note)
        return INTERRUPTED
    except BrokenPipeError:  # the reader, such as `head`, closed the pipe
        printing.silence(sys.stdout)
        return FAILED
    except OSError as error:
        return _report_os_error(error)


def _warn_of_copies(command: str) -> None:
    """Warn, on the second process only, if a launcher has started several."""
    with suppress(ConfigError):  # this command does not depend on the variables
        if environment.launcher_rank() == 1:
            printing.print_stderr(
                f"dsgd-bench: warning: a launcher has started {command} several "
                "times, and each process repeats the whole command: start it without "
                "mpiexec or srun; only run and probe form an MPI job"
            )


def _report_os_error(error: OSError) -> int:
    """Report an output failure or an unexpected OS error; return the exit status."""
    message = error.strerror or str(error)
    if error.filename is not None:
        message = f"{error.filename}: {message}"
    elif error.errno in OUTPUT_ERRNOS:
        printing.silence(sys.stdout)
        message = (
            f"cannot write to standard output ({message}): free disk space, or "
            "redirect the output"
        )
    printing.print_stderr(f"dsgd-bench: {message}")
    return FAILED


class _CommandParser(argparse.ArgumentParser):
    """Argument parser whose errors suggest names, and escape control characters."""

    def error(self, message: str) -> NoReturn:
        super().error(printable(message))

    def parse_args(self, args: Any = None, namespace: Any = None) -> Any:
        """Parse the arguments; reject an unknown option with a suggestion."""
        arguments, unknown = self.parse_known_args(args, namespace)
        if unknown:
            words = args or sys.argv[1:]
            advice = unknown_options.advise(unknown, words, parser(), PUBLIC_COMMANDS)
            self.error(f"unrecognized arguments: {' '.join(unknown)}{advice}")
        return arguments

    def _check_value(self, action: argparse.Action, value: str) -> None:
        """Reject an unknown choice without listing the internal commands."""
        if action.choices is None or value in action.choices:
            return
        names = list(map(str, action.choices))
        if action.metavar == "COMMAND":
            names = PUBLIC_COMMANDS
        raise argparse.ArgumentError(
            action,
            f"invalid choice: {value!r} (choose from {', '.join(names)})"
            f"{did_you_mean(value, names)}",
        )


def parser(requested: str = "") -> argparse.ArgumentParser:
    """Return the parser for the subcommand `requested`, or for all if it is unknown."""
    groups = {title: ", ".join(group) for title, group in FURTHER_COMMANDS.items()}
    sections = [
        format_section("commands", MAIN_COMMANDS),
        format_section("more commands", groups),
    ]
    root: argparse.ArgumentParser = _CommandParser(
        prog="dsgd-bench",
        description="\n\n".join([DESCRIPTION, *sections]),
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    root.set_defaults(command_words=())
    root.add_argument("--version", action="version", version=__version__)
    subparsers = root.add_subparsers(
        required=True, metavar="COMMAND", help="one of the commands listed above"
    )
    for name in [requested] if requested in COMMANDS else COMMANDS:
        COMMANDS[name](subparsers)
    return root

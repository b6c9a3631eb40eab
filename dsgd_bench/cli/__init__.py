"""The ``dsgd-bench`` command line: argument parsing and subcommand dispatch."""

import argparse
import errno
import signal
import sys
from collections.abc import Callable, Sequence
from typing import NoReturn

from dsgd_bench import __version__
from dsgd_bench.cli.verb_parts import (
    FAILED,
    INTERRUPTED,
    REFUSED,
    Verbs,
    format_section,
)
from dsgd_bench.errors import DsgdError
from dsgd_bench.host import environment
from dsgd_bench.io import printing
from dsgd_bench.io.escape import printable
from dsgd_bench.plugins.registry import Offers

VERBS = Offers[Callable[[Verbs], None]](
    __name__,
    {
        "run": "commands.run.add",
        "simulate": "commands.simulate.add",
        "recommend": "commands.recommend.add",
        "replay": "commands.replay.add",
        "timeline": "commands.timeline.add",
        "plan": "commands.plan.add",
        "submit": "commands.submit.add",
        "status": "commands.status.add",
        "report": "commands.report.add",
        "compare": "commands.compare.add",
        "bundle": "commands.bundle.add",
        "verify": "commands.bundle.add_verify",
        "archive": "commands.archive.add",
        "history": "commands.history.add",
        "list": "commands.listing.add",
        "new": "commands.new.add",
        "data": "commands.data.add",
        "check": "commands.check.add",
        "doctor": "commands.doctor.add",
        "bench": "commands.bench.add",
        "probe": "commands.probe.add",
        "worker": "commands.worker.add",
        "check-rank": "commands.check_rank.add",
        "doctor-rank": "commands.doctor_rank.add",
        "bench-rank": "commands.bench_rank.add",
    },
)
"""Registry of the functions that add each subcommand. The last four subcommands are
internal: the suite launches them on MPI ranks."""

GROUPS = {
    "run studies": {
        "plan": "estimate the memory use, traffic and duration of a study",
        "run": "run a study on MPI and print the report",
        "submit": "submit a study to Slurm or a local queue",
        "status": "show the progress of a study and its jobs",
    },
    "simulate and predict": {
        "simulate": "run a study in the discrete-event simulator",
        "recommend": "predict the fastest algorithm for a machine and workload",
        "replay": "attribute a run's time to stragglers and the network",
        "probe": "measure a machine profile for the simulator",
    },
    "analyze results": {
        "report": "write tables, figures and an HTML page from results",
        "timeline": "export a run for Perfetto or Chrome's trace viewer",
        "compare": "find regressions between two sets of results",
        "history": "show archived timings by commit",
    },
    "store and share results": {
        "archive": "store timings in an SQLite database",
        "bundle": "pack results, report and checksums into one file",
        "verify": "check a bundle",
    },
    "set up studies and plug-ins": {
        "list": "list algorithms, problems, studies and other components",
        "new": "write an algorithm, problem, study or machine template",
        "data": "download and verify public data sets",
        "check": "run the contract tests on an algorithm",
    },
    "diagnose the installation": {
        "doctor": "check the MPI library, launcher, cores and HDF5",
        "bench": "run microbenchmarks of the suite itself",
    },
}
"""Sections of ``--help``: title -> command -> summary. Omits the internal commands."""

DESCRIPTION = """\
Benchmark distributed SGD algorithms on MPI or in simulation: find out which
one reaches a target loss first on your cluster, and why."""

EPILOG = """\
examples:
  dsgd-bench doctor
  dsgd-bench run smoke

Each command has its own help, such as: dsgd-bench run --help"""

UNPRINTED = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.EBADF)
"""Error numbers that indicate a full or unusable standard output."""


def main(words: Sequence[str] | None = None) -> int:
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
        words = sys.argv[1:] if words is None else words
        arguments = parser(words[0] if words else "").parse_args(words)
        environment.check_working_directory()
        code = int(arguments.verb(arguments))
        printing.flush()  # a write error during interpreter exit would go unreported
        return code
    except DsgdError as error:
        printing.print_stderr(f"dsgd-bench: {error}")
        return REFUSED
    except KeyboardInterrupt:
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # ignore a second Ctrl-C
        printing.print_stderr("dsgd-bench: interrupted; finished trials are kept")
        return INTERRUPTED
    except BrokenPipeError:  # the reader, such as `head`, closed the pipe
        printing.silence(sys.stdout)
        return FAILED
    except OSError as error:
        return _refused_by_system(error)


def _refused_by_system(error: OSError) -> int:
    """Report an output failure or an unexpected OS error; return the exit status."""
    said = error.strerror or str(error)
    if error.filename is not None:
        said = f"{error.filename}: {said}"
    elif error.errno in UNPRINTED:
        printing.silence(sys.stdout)
        said = (
            f"cannot write to standard output ({said}): free disk space, or redirect "
            "the output"
        )
    printing.print_stderr(f"dsgd-bench: {said}")
    return FAILED


class _Parser(argparse.ArgumentParser):
    """Argument parser that escapes terminal control characters in error messages."""

    def error(self, message: str) -> NoReturn:
        super().error(printable(message))

    def _check_value(self, action: argparse.Action, value: str) -> None:
        """Reject an unknown command without listing the internal commands."""
        if action.metavar == "COMMAND" and value not in VERBS:
            public = ", ".join(name for group in GROUPS.values() for name in group)
            raise argparse.ArgumentError(
                action, f"invalid choice: {value!r} (choose from {public})"
            )
        super()._check_value(action, value)


def parser(asked: str = "") -> argparse.ArgumentParser:
    """Return the parser for the subcommand `asked`, or for all if it is unknown."""
    sections = [format_section(title, group) for title, group in GROUPS.items()]
    top: argparse.ArgumentParser = _Parser(
        prog="dsgd-bench",
        description="\n\n".join([DESCRIPTION, *sections]),
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    top.add_argument("--version", action="version", version=__version__)
    verbs = top.add_subparsers(
        required=True, metavar="COMMAND", help="one of the commands listed above"
    )
    for verb in [asked] if asked in VERBS else VERBS:
        VERBS[verb](verbs)
    return top

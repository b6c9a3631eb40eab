"""Shared parts of the commands: options, exit statuses, input and final reporting."""

import argparse
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeAlias

from dsgd_bench.cli.output_options import OutputMode
from dsgd_bench.errors import ConfigError, LaunchError
from dsgd_bench.io import files, printing
from dsgd_bench.io.trial_folder import TRACE
from dsgd_bench.spec.machine import Machine

if TYPE_CHECKING:
    from dsgd_bench.report import StudyStatus
    from dsgd_bench.report.export.fom import Spelling
    from dsgd_bench.spec.trial import Study
    from dsgd_bench.study.runner import StudyOutcome

Subparsers: TypeAlias = "argparse._SubParsersAction[argparse.ArgumentParser]"
"""The argparse object to which subcommands are added."""

(
    FAILED,
    USAGE_ERROR,
    VERIFICATION_FAILED,
    TARGET_MISSED,
    REGRESSION,
    STOPPED,
    INTERRUPTED,
) = 1, 2, 3, 4, 5, 75, 130
"""Exit statuses; see `dsgd_bench.cli.main` for their meaning. `TARGET_MISSED` is a valid
result rather than a failure. After `STOPPED`, the same command resumes the study."""

FULL_OUTPUT = OutputMode()

MACHINE_HELP = "machine file, or the name of a shipped one"


def add_command(
    subparsers: Subparsers, name: str, description: str, *examples: str, **options: Any
) -> argparse.ArgumentParser:
    """Add a command whose help shows `description` and `examples`, without rewrapping.

    `options` are passed to ``add_parser``. Top-level commands omit ``help``, because
    `dsgd_bench.cli.HELP_SECTIONS` lists them instead of argparse.
    """
    heading = "examples:" if len(examples) > 1 else "example:"
    return subparsers.add_parser(
        name,
        description=description,
        epilog="\n  ".join([heading, *examples]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
        **options,
    )


def format_section(title: str, summaries: Mapping[str, str]) -> str:
    """Format a help section that lists commands with their one-line summaries."""
    lines = (f"  {name:<12}{summary}" for name, summary in summaries.items())
    return "\n".join([f"{title}:", *lines])


def add_study_arguments(
    command: argparse.ArgumentParser,
    description: str = "study file, or the name of a shipped study, such as smoke",
) -> None:
    """Add the study argument and the ``--set`` option."""
    command.add_argument(
        "study",
        type=Path,
        help=f"{description}; or the {TRACE} of a trial, to repeat that trial",
    )
    command.add_argument(
        "--set",
        action="append",
        default=[],
        metavar="KEY=VALUE",
        help="override one key of the study, such as study.ranks=8; repeatable "
        "(default: no overrides)",
    )


def add_results_option(command: argparse.ArgumentParser) -> None:
    """Add the ``--results`` option."""
    command.add_argument(
        "--results",
        type=Path,
        default=Path("results"),
        help="root folder for results, with one subfolder per study (default: results)",
    )


def add_mllog_option(command: argparse.ArgumentParser) -> None:
    """Add the ``--mllog`` option, which prints results in MLPerf's logging format."""
    command.add_argument(
        "--mllog",
        action="store_true",
        help="also print each trial in the MLPerf logging format",
    )


def add_machine_option(command: argparse.ArgumentParser) -> None:
    """Add the ``--machine`` option."""
    command.add_argument(
        "--machine",
        type=Path,
        help=f"{MACHINE_HELP} (default: this host, with default settings)",
    )


def read_study_and_machine(arguments: argparse.Namespace) -> tuple["Study", Machine]:
    """Read and validate the study and the machine file.

    Raises
    ------
    ConfigError
        If either is invalid.
    """
    from dsgd_bench import config
    from dsgd_bench.study import loader, plan

    study = loader.read_study(arguments.study, arguments.set)
    if getattr(arguments, "ranks", None):
        study = config.on_ranks(study, arguments.ranks)
    if getattr(arguments, "trials", None):
        study = config.listed(study, arguments.trials)
    machine_file = getattr(arguments, "machine", None)
    machine = config.read_machine(machine_file) if machine_file else Machine()
    plan.check(study, machine)
    return study, machine


def read_study_for_mpi(arguments: argparse.Namespace) -> tuple["Study", Machine]:
    """Read the study and machine file, and check that the study can run on MPI."""
    from dsgd_bench import config

    study, machine = read_study_and_machine(arguments)
    config.check_measured(study)
    return study, machine


def report_outcome(
    outcome: "StudyOutcome",
    study: "Study",
    *,
    mllog: bool,
    output: OutputMode = FULL_OUTPUT,
) -> int:
    """Report the available results and the failures; return the exit status."""
    from dsgd_bench import report
    from dsgd_bench.cli import skipped_trials
    from dsgd_bench.config import former_settings
    from dsgd_bench.config.identity import trial_id

    ids = {trial_id(trial) for trial in study.trials}
    _print_unfinished(outcome)
    has_results = bool(outcome.finished or outcome.skipped)
    study_report = (
        report.read_report(outcome.folder) if has_results else report.Report((), "")
    )
    failed = {trial_id(trial) for trial, _ in outcome.failed}
    study_status = study_report.status(ids, failed, outcome.folder)
    printing.print_lines(
        skipped_trials.describe_skipped(outcome, study_status.rows, len(ids))
    )
    spelling: Spelling = (
        "former" if former_settings.are_used(study.tables) else "current"
    )
    print_machine_readable(study_status, spelling, mllog=mllog, fom=output.fom)
    fully_written = True
    if has_results:
        written = study_report.write(outcome.folder)
        printing.print_lines(output.lines(written))  # last, so that it stays on screen
        fully_written = written.complete
    status = _exit_code(outcome, study_status)
    if output.fom:
        printing.print_lines([report.sentinel(status in (0, TARGET_MISSED), ids)])
    return status if fully_written or status not in (0, TARGET_MISSED) else FAILED


def _print_unfinished(outcome: "StudyOutcome") -> None:
    """Print the trials that failed, were stopped, or are being run elsewhere."""
    from dsgd_bench.config import naming
    from dsgd_bench.study import runner

    for trial, reason in outcome.failed:
        printing.print_stderr(
            f"dsgd-bench: {naming.label(trial.algorithm)} failed: {reason}"
        )
        for line in runner.log_tail(outcome.places.of(trial)).splitlines():
            printing.print_stderr(line)
    if outcome.locked:
        printing.print_line(
            f"{outcome.locked} trials are being run by another dsgd-bench process"
        )
    if outcome.stopped:
        printing.print_line(
            f"{len(outcome.stopped)} trials were stopped, or not started, because the "
            "enclosing batch job is ending: run the same command again to resume"
        )


def warn_about_mpi_bugs(study: "Study", machine: Machine, nodes: int = 1) -> None:
    """Warn about known bugs of the installed MPI library that the study may hit."""
    from dsgd_bench.host import mpi_bugs
    from dsgd_bench.study import launch

    ranks = max(trial.ranks for trial in study.trials)
    try:
        variables = launch.launcher_environment(ranks, machine, sys.executable)
    except LaunchError:
        return  # planning must work without an MPI library
    for message in mpi_bugs.bugs_of_planned_job(ranks, nodes, variables):
        printing.print_stderr(f"dsgd-bench: known bug: {message}")


def print_machine_readable(
    study_status: "StudyStatus",
    spelling: "Spelling" = "both",
    *,
    mllog: bool,
    fom: bool = True,
) -> None:
    """Print the machine-readable lines; called before figures and files are written."""
    if fom:
        printing.print_lines(study_status.fom_lines(spelling))
    if mllog:
        printing.print_lines(study_status.mllog())


def check_output_file(
    option: str, path: Path | None, *, create_parent: bool = False
) -> None:
    """Check that an output file is writable before any time is spent on measuring.

    Parameters
    ----------
    option : str
        Command-line option that named the file, for the error message.
    path : Path or None
        The output file. None skips the check.
    create_parent : bool
        Whether to create the parent folder.

    Raises
    ------
    ConfigError
        If the parent folder is missing, or the path is not a writable file.
    """
    if path is None:
        return
    try:
        if create_parent:
            path.parent.mkdir(parents=True, exist_ok=True)
        files.check_writable(path)
    except OSError as error:
        raise ConfigError(
            f"{option} {path} cannot be written ({error.strerror}): choose a file in "
            "an existing folder with free space"
        ) from None


def _exit_code(outcome: "StudyOutcome", study_status: "StudyStatus") -> int:
    """Return the exit status of a study (see `cli.main`)."""
    if outcome.stopped:
        return STOPPED
    if outcome.failed:
        return FAILED
    if study_status.invalid:
        return VERIFICATION_FAILED
    return TARGET_MISSED if study_status.missed else 0

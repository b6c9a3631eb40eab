"""The ``status`` command: progress of a study and of its batch jobs."""

from __future__ import annotations

import argparse
import os
from difflib import get_close_matches
from typing import TYPE_CHECKING

from dsgd_bench.cli.arguments import Subparsers, add_command
from dsgd_bench.cli.console import create_console, create_table
from dsgd_bench.cli.request_options import add_request_options, read_request

if TYPE_CHECKING:
    from dsgd_bench.batch.records import JobRecord
    from dsgd_bench.study.submission.status import StatusSummary
    from dsgd_bench.trace.progress import LatestEpoch

DESCRIPTION = """\
Show the progress of a study's trials and the state of its batch jobs."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers, "status", DESCRIPTION, "dsgd-bench status results/smoke"
    )
    study_help = "results folder of a study, such as results/smoke, or a study file"
    add_request_options(command, "status", study_help)
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Print how many trials are finished, failed, running, queued or missing."""
    from dsgd_bench.config import nodes
    from dsgd_bench.errors import TraceError
    from dsgd_bench.study.submission.status import read_status

    path = arguments.study
    if path.is_dir():
        print_status(read_status(path))
        return 0
    if len(path.parts) > 1 and not (path.suffix or os.path.lexists(path)):
        # The path is evidently a misspelled results folder.
        siblings = [sibling.name for sibling in path.parent.glob("*/")]
        names = get_close_matches(path.name, siblings, 1)
        hint = (
            f"did you mean {path.with_name(names[0])}?" if names else "check the path"
        )
        raise TraceError(f"the results folder {path} does not exist: {hint}")

    from dsgd_bench.study.resolution import resolve

    resolution = resolve(read_request(arguments, "status"))
    study, machine = resolution.study, resolution.site.machine
    folder = arguments.results / study.name
    # Only the jobs that filled the folder knew how many ranks they had.
    is_open = nodes.takes_all_ranks(study) or (
        nodes.is_sized_by_nodes(study) and not machine.node_sizes
    )
    print_status(read_status(folder, None if is_open and folder.is_dir() else study))
    return 0


def print_status(status: StatusSummary) -> None:
    """Print the trial counts by state, the jobs, and the reasons for failures."""
    from rich.text import Text

    console = create_console()
    table = create_table("trials", "", "")
    table.columns[0].justify = "right"
    for state, count in status.counts.items():
        table.add_row(str(count), state, status.explanation(state))
    if status.counts or not (status.jobs or status.notes):  # a plan lists no trials
        console.print(table)
    lines = [f"missing {trials}" for trials in status.missing]
    lines += (_format_epoch(*status.trials[n], e) for n, e in status.epochs.items())
    for line in (*lines, *status.access_errors.values()):
        console.print(Text(line), soft_wrap=True)
    for setting, counts in status.counts_by_env.items():
        summary = ", ".join(f"{count} {state}" for state, count in counts.items())
        console.print(Text(f"{setting}: {summary}"), soft_wrap=True)
    if status.jobs:
        table = create_table("job", "state")
        for heading in ("ranks", "nodes", "trials", "finished\ntrials"):
            table.add_column(Text(heading), justify="right")
        table.add_column("submitted")
        for index, (record, state) in enumerate(status.jobs):
            states = [status.trials.get(trial, ("", ""))[1] for trial in record.trials]
            # A job exits with status 4 if a finished trial has missed its target.
            is_done = state == "failed" and set(states) == {"finished"}
            table.add_row(
                _format_job_id(record),
                "ended" if is_done else state,
                str(record.ranks),
                str(record.nodes),
                str(len(states)) if states else "",
                str(status.count_finished(index)) if states else "",
                record.submitted,
            )
        console.print(table)
    for note in status.notes:
        console.print(note, soft_wrap=True)
    for line in _format_failures(status):
        console.print(line, soft_wrap=True)


def _format_failures(status: StatusSummary) -> list[str]:
    """Return a line for each trial that has failed, and count those left out for it."""
    from dsgd_bench.io.trial_folder import NOT_RUN

    lines = [
        f"{status.trials[name][0]} ({name}) failed: {reason}"
        for name, reason in status.reasons.items()
        if reason != NOT_RUN
    ]
    if count := len(status.reasons) - len(lines):
        lines.append(f"further trials of the failed forms, which were not run: {count}")
    return lines


def _format_epoch(description: str, state: str, latest: LatestEpoch) -> str:
    """Return the progress and the latest results of a trial."""
    from dsgd_bench.io.escape import printable

    total = "" if latest.budget is None else f" of {latest.budget:.4g}"
    values = [f"{printable(name)} {v:.4g}" for name, v in latest.values.items()]
    return (
        f"{description} ({state}): epoch {round(latest.epoch, 2):g}{total} after "
        f"{latest.seconds:,.0f} s of training, {', '.join(values) or 'diverged'}"
    )


def _format_job_id(record: JobRecord) -> str:
    """Return the job id with its array range, or the job name if there is no id."""
    if not record.job:
        return record.name
    return record.job + (f"_[1-{record.jobs}]" if record.jobs > 1 else "")

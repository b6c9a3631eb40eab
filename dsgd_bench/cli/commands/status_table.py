"""Tables printed by ``status``: trial counts by state, and batch jobs."""

from rich import box
from rich.table import Table
from rich.text import Text

from dsgd_bench.batch.records import JobRecord
from dsgd_bench.cli.console import create_console
from dsgd_bench.study.status import STATE_EXPLANATIONS, StatusSummary


def print_status(status: StatusSummary) -> None:
    """Print the trial counts by state, the jobs, and the reasons for failures."""
    out = create_console()
    table = Table("trials", "", "", box=box.SIMPLE_HEAD)
    table.columns[0].justify = "right"
    for state, count in status.counts.items():
        table.add_row(str(count), state, STATE_EXPLANATIONS[state])
    out.print(table)
    if status.jobs:
        table = Table("job", "state", box=box.SIMPLE_HEAD)
        for heading in ("ranks", "nodes", "trials", "finished\ntrials"):
            table.add_column(Text(heading), justify="right")
        table.add_column("submitted")
        for record, state in status.jobs:
            states = [status.trials.get(trial, ("", ""))[1] for trial in record.trials]
            table.add_row(
                _format_job_id(record),
                state,
                str(record.ranks),
                str(record.nodes),
                str(len(states)),
                str(states.count("finished")),
                record.submitted,
            )
        out.print(table)
    for note in status.notes:
        out.print(note, soft_wrap=True)
    for name, reason in status.reasons.items():
        message = f"{status.trials[name][0]} ({name}) failed: {reason}"
        out.print(message, soft_wrap=True)


def _format_job_id(record: JobRecord) -> str:
    """Return the job id with its array range, or the job name if there is no id."""
    if not record.job:
        return record.name
    return record.job + (f"_[1-{record.jobs}]" if record.jobs > 1 else "")

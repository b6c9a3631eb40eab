"""Active jobs whose trials a later command has replaced with other settings."""

from collections import defaultdict
from pathlib import Path

from dsgd_bench.analysis.selection.folder import list_withdrawn
from dsgd_bench.batch import records, registry, states


def describe_replaced_jobs(
    folder: Path,
    job_records: dict[Path, records.JobRecord],
    job_states: dict[Path, str],
) -> list[str]:
    """Return a line with the command that cancels such jobs, for each cluster."""
    active = [
        record
        for path, record in job_records.items()
        if record.job and states.is_active(job_states[path])
    ]
    withdrawn = list_withdrawn(folder) if active else set()
    by_queue = defaultdict(list)
    for record in active:
        if not withdrawn.isdisjoint(record.trials):
            by_queue[record.system, record.cluster].append(record)

    lines = []
    for (system, cluster), jobs in by_queue.items():
        advice = "cancel them"
        if not all(withdrawn.issuperset(record.trials) for record in jobs):
            advice += ", and then submit again for their other trials"
        ids = [record.job for record in jobs]
        command = registry.SYSTEMS[system].format_cancel_command(ids, cluster)
        lines.append(
            "earlier jobs have trials with replaced settings, which the answer will "
            f"leave out; {advice}: {command}"
        )
    return lines

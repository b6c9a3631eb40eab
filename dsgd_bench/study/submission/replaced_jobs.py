"""Active jobs whose trials or pilot a later command has replaced."""

from collections import defaultdict
from contextlib import suppress
from pathlib import Path

from dsgd_bench.analysis.selection.folder import list_replaced, list_withdrawn
from dsgd_bench.batch import records, registry, states
from dsgd_bench.batch.groups import JOBS_FOLDER, Submission
from dsgd_bench.errors import ConfigError, TraceError
from dsgd_bench.spec.trial import Study
from dsgd_bench.study.submission import pilot_job
from dsgd_bench.trace import command_record

ActiveJobs = dict[Path, records.JobRecord]


def describe_replaced_jobs(
    submission: Submission,
    job_records: dict[Path, records.JobRecord],
    job_states: dict[Path, str],
) -> list[str]:
    """Return lines that name the jobs which the latest recorded command replaces."""
    active = _select_active(job_records, job_states)
    withdrawn = list_withdrawn(submission.folder) if active else set()
    return _describe(submission, active, withdrawn)


def describe_before_pilot(submission: Submission) -> list[str]:
    """Return such lines for a command whose trials have the pilot's likely choices."""
    job_records = records.read_records(submission.folder / JOBS_FOLDER)
    active = _select_active(job_records, registry.query_states(job_records))
    withdrawn: set[str] = set()
    with suppress(TraceError):  # a damaged record withdraws nothing
        if any(record.trials for record in active.values()):
            earlier = command_record.read(submission.folder)
            latest = command_record.describe(submission.study)
            withdrawn = list_replaced([*earlier, latest])
    return _describe(submission, active, withdrawn)


def _select_active(
    job_records: dict[Path, records.JobRecord], job_states: dict[Path, str]
) -> ActiveJobs:
    return {
        path: record
        for path, record in job_records.items()
        if record.job and states.is_active(job_states[path])
    }


def _describe(
    submission: Submission, active: ActiveJobs, withdrawn: set[str]
) -> list[str]:
    """Return a line with the command that cancels the replaced jobs of each cluster."""
    by_queue = defaultdict(list)
    has_other_trials = set()
    for path, record in active.items():
        if record.trials:
            own, replaced = set(record.trials), withdrawn
        else:
            own, replaced = _compare_pilot(path, submission.unpiloted)
        if own & replaced:
            by_queue[record.system, record.cluster].append(record.job)
            if own - replaced:
                has_other_trials.add(record.job)

    lines = []
    for (system, cluster), jobs in by_queue.items():
        advice = "cancel them"
        if has_other_trials.intersection(jobs):
            advice += ", and then submit again for their other trials"
        command = registry.SYSTEMS[system].format_cancel_command(jobs, cluster)
        lines.append(
            "earlier jobs have trials with replaced settings, which the answer will "
            f"leave out; {advice}: {command}"
        )
    return lines


def _compare_pilot(folder: Path, latest: Study | None) -> tuple[set[str], set[str]]:
    """Return the ids of a pilot job's trials, and of those that `latest` replaces.

    Both studies are compared without their pilots' choices, which may be unknown.
    """
    if latest is None:
        return set(), set()
    try:
        study = pilot_job.read_request(folder).study
    except ConfigError:  # its job reports that
        return set(), set()
    earlier = command_record.describe(study)
    return earlier.list_ids(), list_replaced([earlier, command_record.describe(latest)])

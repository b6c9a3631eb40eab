"""Active jobs whose trials a later command has replaced."""

from collections import defaultdict
from contextlib import suppress
from pathlib import Path

from dsgd_bench.analysis.selection.folder import list_replaced, list_withdrawn
from dsgd_bench.batch import records, registry, states
from dsgd_bench.batch.groups import Submission
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError, TraceError
from dsgd_bench.study.submission import plan_job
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


def describe_before_answer(
    submission: Submission,
    job_records: dict[Path, records.JobRecord],
    job_states: dict[Path, str],
) -> list[str]:
    """Return such lines for a command whose plan has yet to choose its trials."""
    active = _select_active(job_records, job_states)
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
            own, replaced = _compare_plan(path, submission)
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


def _compare_plan(folder: Path, submission: Submission) -> tuple[set[str], set[str]]:
    """Return the ids of a plan job's trials, and of those that a submission replaces.

    Both studies are compared without their plans' choices, which may be unknown.
    """
    if submission.reservation:  # it need not be the latest command
        return set(), set()
    try:
        request = plan_job.read_request(folder)
    except ConfigError:  # its job reports that
        return set(), set()
    commands = [command_record.describe(x) for x in (request.study, submission.study)]
    own = request.list_trials() if request.task == "sweep" else request.study.trials
    return set(map(trial_id, own)), list_replaced(commands)

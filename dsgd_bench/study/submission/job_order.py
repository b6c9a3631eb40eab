"""The dependencies between a study's jobs, none on a job that cannot start."""

import os
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from dsgd_bench.batch import job_env, records, registry, states
from dsgd_bench.batch.groups import Submission, TrialGroup
from dsgd_bench.batch.records import JOBS_FOLDER, JobRecord
from dsgd_bench.batch.slurm import reasons
from dsgd_bench.errors import LaunchError
from dsgd_bench.io import printing


class JobOrder:
    """The jobs that the next one of a submission follows, or whose runs it needs."""

    def __init__(self, submission: Submission, groups: Sequence[TrialGroup]) -> None:
        runs_alone = any(group.runs_alone for group in groups)
        active = _find_active_jobs(submission) if runs_alone else {}
        blocked = reasons.find_blocked(active)
        self._earlier = [x for x in active.values() if x.job not in blocked]
        blocked = blocked and reasons.find_blocked(active, reasons.SHARED_LIMIT)
        self._unstartable = [x for x in active.values() if x.job in blocked]
        self._awaited: list[str] = []

    def add_dependencies(self, group: TrialGroup) -> TrialGroup:
        """Return a job with its dependencies; raise a `LaunchError` if one is stuck."""
        after = (*group.after, *self._awaited)
        for record in self._unstartable:
            if record.job in after:
                raise LaunchError(
                    "the remaining jobs were not submitted, because they need the runs "
                    f"of the job {record.job}, which cannot start: "
                    f"{reasons.explain(record, states.PENDING)}"
                )
        earlier = self._earlier if group.runs_alone else []
        # One node shares no switch with a larger job.
        follows = [x.job for x in earlier if group.nodes > 1 or x.nodes == 1]
        return replace(group, after=after, follows=tuple(follows))

    def add_job(self, group: TrialGroup, folder: Path, record: JobRecord) -> None:
        """Add a job that has just been submitted, and warn if it cannot start."""
        if group.is_awaited:
            self._awaited.append(record.job)
        # A hold at this point is the user's --hold, after which the order still counts.
        ignored = f"{reasons.HELD}|{reasons.SHARED_LIMIT}"
        if group.runs_alone and reasons.find_blocked({folder: record}, ignored):
            self._unstartable.append(record)
            reason = reasons.explain(record, states.PENDING)
            printing.print_stderr(f"dsgd-bench: warning: job {record.job}: {reason}")
        else:
            self._earlier.append(record)


def _find_active_jobs(submission: Submission) -> dict[Path, JobRecord]:
    """Return the study's jobs on this cluster, except the calling job."""
    name = submission.batch.system
    job_records = records.read_records(submission.folder / JOBS_FOLDER)
    own = os.environ.get(job_env.job_variables().job)
    active = {}
    for folder, state in registry.query_states(job_records).items():
        record = job_records[folder]
        is_here = record.cluster == registry.SYSTEMS[name].cluster
        is_queued = states.is_active(state) and not states.is_unknown(state)
        if record.system == name and is_here and is_queued:
            active[folder] = record
    return {k: x for k, x in active.items() if x.job not in ("", own)}

"""The jobs of a plan with several batches: one for each unfinished size."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from msgspec import structs

from dsgd_bench.batch import records, registry, states
from dsgd_bench.batch.groups import Submission, TrialGroup
from dsgd_bench.batch.records import JOBS_FOLDER
from dsgd_bench.batch.slurm import reasons
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.spec.trial import Study
from dsgd_bench.study.estimates.batch_costs import RunCosts
from dsgd_bench.study.estimates.forecast import forecast_batches
from dsgd_bench.study.experiments import is_workload
from dsgd_bench.study.reuse import disturbed_trials, review
from dsgd_bench.study.submission import plan_job, replaced_jobs, submit
from dsgd_bench.study.submission.plan_job import PlanRequest
from dsgd_bench.study.submission.plan_progress import Progress, read_progress
from dsgd_bench.sweep import plan
from dsgd_bench.sweep.stages import Purpose
from dsgd_bench.trace import pending
from dsgd_bench.trace.trials import TrialLocator

Size = tuple[PlanRequest, Progress]


def review_sizes(
    submission: Submission, *, reruns_disturbed: bool, dry_run: bool
) -> list[Size]:
    """Return the progress of each size without its stale runs, the smallest first.

    Raises
    ------
    ConfigError
        If the stored runs of the pilot rule out a comparison.
    """
    study, folder, machine = submission.study, submission.folder, submission.machine
    sizes = sorted({(x.mpi_ranks, x.nodes) for x in study.trials})
    requests = [plan_job.build_request(submission, "sweep", *size) for size in sizes]
    experiments = [request.read_experiment() for request in requests]
    stored = [read_progress(experiment, folder) for experiment in experiments]

    stale: set[str] = set()
    judge = partial(review.review_for_jobs, machine=machine, dry_run=dry_run)
    for purpose in Purpose:
        used = {trial_id(x): x for own in stored for x in own.list_trials(purpose)}
        trials = tuple(used.values())
        if purpose is Purpose.PILOT and trials:
            stale |= judge(trials, folder / purpose).stale
        elif purpose is Purpose.ANSWER:  # this review includes the probes and the race
            stale |= judge(trials or study.trials, folder).stale
        if reruns_disturbed and trials and purpose is not Purpose.PILOT:
            runs, results = structs.replace(study, trials=trials), submission.results
            if purpose is not Purpose.ANSWER:
                runs = Study(purpose.value, study.path, trials, parent=study.name)
                results = folder
            stale |= disturbed_trials.set_aside(runs, results, dry_run=dry_run)

    found = [read_progress(experiment, folder, stale) for experiment in experiments]
    for progress in found:
        if isinstance(progress.error, ConfigError) and not progress.has_failure:
            raise progress.error
    return list(zip(requests, found, strict=True))


def record_sizes(
    submission: Submission, sizes: Sequence[Size], *, is_part: bool
) -> None:
    """Make a command the latest one, with the answers that are already known."""
    if not submission.reservation:
        keys = [request.reservation for request, _ in sizes]
        pending.reserve(submission.folder, keys, is_part=is_part)
    for request, progress in sizes:
        answers = [x for x in progress.batches if x.purpose is Purpose.ANSWER]
        if not answers:
            pending.await_size(submission.folder, request.reservation, request.ranks)
        for batch in answers[-1:]:
            trials = (*batch.trials, *(each.trial for each in batch.omitted))
            answer = structs.replace(submission.study, trials=trials)
            pending.record_reserved(
                answer, submission.results, request.reservation, request.line
            )


def plan_jobs(
    submission: Submission, sizes: Sequence[Size], *, failed: bool = False
) -> submit.SubmissionPlan:
    """Find the sizes to submit: those that are unfinished and not in an active job.

    With `failed`, they are the sizes of which a run has failed. Raises as
    `submit.plan_submission`.
    """
    job_records = records.read_records(submission.folder / JOBS_FOLDER)
    job_states = registry.query_states(job_records)
    active = {k: x for k, x in job_records.items() if states.is_active(job_states[k])}
    counts = dict.fromkeys(("finished", "held", "unknown", "other"), 0)
    notes: list[str] = []
    due: list[Size] = []
    awaited: list[str] = []
    pilots: list[str] = []
    largest, largest_progress = sizes[-1]
    is_shared = plan.needs_largest_size(largest.read_experiment())
    is_shared &= not largest_progress.list_trials(Purpose.ANSWER)
    for request, progress in sizes:
        if holder := find_holder(submission, request, active):
            job, note = holder
            counts["held"] += len(request.list_trials())
            notes.append(note)
            if is_shared and request.ranks == largest.ranks:
                awaited += filter(None, [job])
            elif job and progress.batches[-1].purpose is Purpose.PILOT:
                pilots.append(job)
        elif progress.is_finished and not (failed and progress.has_failure):
            counts["finished"] += len(progress.batches[-1].trials)
        elif failed and not progress.has_failure:
            counts["other"] += len(request.list_trials())
        else:
            due.append((request, progress))

    if is_shared:
        due.sort(key=lambda size: size[0].ranks != largest.ranks)
    elif pilots and due:  # otherwise the first new job runs the pilot
        on_slurm = {k: x for k, x in active.items() if x.system == "slurm" and x.job}
        blocked = reasons.find_blocked(on_slurm)
        awaited = [job for job in pilots if job not in blocked][:1]
    groups = _build_groups(submission, due, is_shared=is_shared) if due else []
    if awaited:
        groups = [x for x in groups if x.plan and x.plan.task == "sweep"]
        groups = [replace(x, is_awaited=False, after=tuple(awaited)) for x in groups]
    notes += submit.unknown_state_notes(job_records, job_states)
    notes += replaced_jobs.describe_before_answer(submission, job_records, job_states)
    return submit.SubmissionPlan(groups, **counts, notes=tuple(notes))


def find_holder(
    submission: Submission, request: PlanRequest, active: replaced_jobs.ActiveJobs
) -> tuple[str, str] | None:
    """Return the id of an active job that does a request's work, and a note on it."""
    places = TrialLocator(submission.folder)
    unfinished = [x for x in request.list_trials() if not places.of(x).is_settled]
    ids = set(map(trial_id, unfinished))
    for folder, record in active.items():
        if record.trials:  # as if the command had lacked --confirm
            is_holder, confirms = not ids.isdisjoint(record.trials), False
            is_holder &= request.confirms
        elif (folder / plan_job.REQUEST_FILE).exists():
            submitted = plan_job.read_request(folder)
            is_holder, confirms = submitted.key == request.key, submitted.confirms
        else:  # the pilot of an earlier release asks to be submitted again
            continue
        if is_holder:
            work = f"{request.task} on {pluralize(request.ranks, 'rank')}"
            note = f"the {work} is in the job {record.job or record.name}"
            if request.confirms and not confirms:
                note += ", which lacks --confirm: repeat this command when it has ended"
            return record.job, note
    return None


def _estimate_seconds(submission: Submission, due: Sequence[Size]) -> dict[str, float]:
    """Return the seconds of each request by its key, and of `Purpose.PILOT`."""
    study, machine = submission.study, submission.machine
    # A forecast would take stale runs for finished ones.
    has_stale = any(progress.has_stale for _, progress in due)
    results = None if has_stale else submission.results
    forecast = forecast_batches(study, machine, results, confirms=submission.confirms)
    keys = {(request.ranks, request.nodes): request.key for request, _ in due}
    seconds = dict.fromkeys([Purpose.PILOT, *keys.values()], 0.0)
    for run in RunCosts(study, machine).time_on_mpi(forecast.steady):
        key = keys.get((run.trial.mpi_ranks, run.trial.nodes))
        if run.purpose is Purpose.PILOT:
            seconds[Purpose.PILOT] += run.duration.total
        elif key:
            seconds[key] += run.duration.total
    return seconds


def _build_groups(
    submission: Submission, due: Sequence[Size], *, is_shared: bool
) -> list[TrialGroup]:
    """Return the jobs in order; `is_shared` if all need the largest one's runs."""
    seconds = _estimate_seconds(submission, due)
    groups = [plan_job.build_group(submission, x, seconds[x.key]) for x, _ in due]
    request, progress = due[0]
    if progress.batches[-1].purpose is Purpose.PILOT:
        references = request.read_experiment().references
        ranks = max(reference.trial.mpi_ranks for reference in references)
        pilot_request = plan_job.build_request(submission, "pilot", ranks)
        pilot = plan_job.build_group(submission, pilot_request, seconds[Purpose.PILOT])
        # A second wait in the queue is worth it only if many nodes would be idle long.
        saves_nodes = 2 * pilot.nodes <= groups[0].nodes and submission.machine.slurm
        if ranks > request.ranks or (saves_nodes and is_workload(submission.study)):
            groups.insert(0, replace(pilot, is_awaited=True))
        else:
            total = seconds[Purpose.PILOT] + seconds[request.key]
            groups[0] = replace(groups[0], seconds=total, is_awaited=True)
    largest = max(trial.mpi_ranks for trial in submission.study.trials)
    return [
        replace(x, is_awaited=True) if is_shared and x.ranks == largest else x
        for x in groups
    ]

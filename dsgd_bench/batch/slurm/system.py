"""The `BatchSystem` implementation for Slurm."""

import os
import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path

from dsgd_bench.batch import states
from dsgd_bench.batch.base import JobRequest, SubmitResponse
from dsgd_bench.batch.groups import Submission, TrialGroup
from dsgd_bench.batch.records import JobRecord
from dsgd_bench.batch.script import SCRIPT_FILE
from dsgd_bench.batch.slurm import (
    commands,
    options,
    partitions,
    queue,
    reasons,
    sbatch_output,
    script,
)
from dsgd_bench.errors import LaunchError
from dsgd_bench.io import files


class Slurm:
    """`BatchSystem` that uses the commands sbatch, squeue, sacct and scontrol."""

    name = "Slurm"

    @property
    def cluster(self) -> str:
        return os.environ.get(commands.CLUSTERS_VARIABLE, "")

    def check_node_counts(self, jobs: Sequence[JobRequest]) -> None:
        partitions.check_node_counts(jobs)

    def check_preview(self, jobs: Sequence[JobRequest]) -> None:
        partitions.check_names(jobs)

    def memory_per_node(self, jobs: Sequence[JobRequest]) -> int | None:
        return partitions.memory_per_node(jobs)

    def render(self, submission: Submission, group: TrialGroup, folder: Path) -> str:
        return script.render(submission, group, folder)

    def hidden_variables(self, script: str) -> dict[str, str]:
        return options.variables_to_hide(script)

    def submit(self, folder: Path, record: JobRecord) -> SubmitResponse:
        path = folder / SCRIPT_FILE
        command = ["sbatch", "--parsable", f"--job-name={record.name}", str(path)]
        text = files.read_text(path)
        hidden = options.variables_to_hide(text)
        if limit := partitions.explain_node_limit(record.nodes, text):
            return SubmitResponse(rejected=limit)
        try:
            response = sbatch_output.classify(
                commands.run_command(command, hidden=hidden)
            )
        except commands.NoResponseError as error:
            response = SubmitResponse(inconclusive=str(error))
        return response if response.job else _look_up_by_name(record, response)

    def states(self, job_records: Mapping[Path, JobRecord]) -> dict[Path, str]:
        return queue.query_records(job_records)

    def explain_state(self, record: JobRecord, state: str) -> str:
        if not record.job or state in (states.RUNNING, states.GONE, "completed"):
            return ""
        return reasons.explain(record, state)

    def format_cancel_command(self, jobs: Sequence[str], cluster: str) -> str:
        clusters = [f"--clusters={cluster}"] if cluster else []
        return shlex.join(["scancel", *clusters, *jobs])

    def lookup_instructions(self, folder: Path, record: JobRecord) -> str:
        clusters = f" --clusters={record.cluster}" if record.cluster else ""
        return (
            f"check with `squeue --name={record.name}{clusters}` and `sacct "
            f"--name={record.name}{clusters}`; if neither lists it, remove the folder "
            f"{folder} and submit again"
        )

    def describe_unknown_state(
        self, folder: Path, record: JobRecord, state: str
    ) -> str:
        if state == states.UNCONFIRMED:
            return (
                f"the job {folder.name} may be queued, since sbatch's response was "
                f"inconclusive: {self.lookup_instructions(folder, record)}"
            )
        return (
            f"the job {record.job or record.name} {state}: dsgd-bench does not "
            "recognize this state, so its trials will not be resubmitted; see "
            "`scontrol show job`"
        )


def _look_up_by_name(record: JobRecord, response: SubmitResponse) -> SubmitResponse:
    """Look up the job by name and return its id if found; else return `response`."""
    try:
        jobs = queue.find_by_name([record], record.cluster)
    except LaunchError:
        return response
    job, _ = jobs.get(record.name, ("", ""))
    return SubmitResponse(job, cluster=record.cluster) if job else response

"""The `BatchSystem` implementation for the local job queue."""

import os
import platform
import shlex
import signal
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from dsgd_bench.batch import script, states
from dsgd_bench.batch.base import JobRequest, SubmitResponse
from dsgd_bench.batch.groups import Submission, TrialGroup
from dsgd_bench.batch.local import supervisor, tickets
from dsgd_bench.batch.local.tickets import Ticket
from dsgd_bench.batch.records import JobRecord
from dsgd_bench.errors import ConfigError, LaunchError
from dsgd_bench.io import files

TEMPLATE = Path(__file__).with_name("job.sh.j2")

LOG_FILE = "job.log"
"""File in a job's folder with the job's output, accumulated over restarts."""


class LocalQueue:
    """`BatchSystem` that runs jobs as local processes, one at a time.

    A job's id is the PID of its supervisor, so ``kill ID`` cancels the job.
    """

    name = "the local queue"

    @property
    def cluster(self) -> str:
        return platform.node()

    def check_node_counts(self, jobs: Sequence[JobRequest]) -> None:
        counts = [group.nodes for group, _ in jobs if group.trials[0].nodes]
        if (nodes := max(counts, default=1)) > 1:
            raise ConfigError(
                f"the study has a job on {nodes} nodes, but the local queue has one: "
                "use --nodes 1, or a machine file with a [slurm] table"
            )

    def check_preview(self, jobs: Sequence[JobRequest]) -> None:
        """Do nothing, because the local queue accepts every job."""

    def memory_per_node(self, jobs: Sequence[JobRequest]) -> int | None:  # noqa: ARG002
        return None  # the plan has checked the memory of this host

    def render(self, submission: Submission, group: TrialGroup, folder: Path) -> str:
        return script.render_template(
            TEMPLATE, script.template_variables(submission, group, folder)
        )

    def hidden_variables(self, script: str) -> dict[str, str]:  # noqa: ARG002 - hides nothing
        return {}

    def submit(self, folder: Path, record: JobRecord) -> SubmitResponse:
        ticket = tickets.enqueue(record.name)
        try:
            pid = _spawn_supervisor(folder, ticket)
        except OSError as error:
            ticket.release()
            raise LaunchError(
                f"the job's supervisor process cannot be started ({error}): stop some "
                "other processes, or free some space"
            ) from None
        ticket.detach()
        return SubmitResponse(str(pid), cluster=self.cluster)

    def states(self, job_records: Mapping[Path, JobRecord]) -> dict[Path, str]:
        queue = tickets.live_jobs()
        return {
            path: self._state(path, job_records[path], queue) for path in job_records
        }

    def _state(self, folder: Path, record: JobRecord, queue: list[str]) -> str:
        """Return the state of a job, given the names of the live jobs in order."""
        if record.name in queue:
            return states.RUNNING if record.name == queue[0] else states.PENDING
        with suppress(OSError):
            outcome = files.read_text(folder / supervisor.OUTCOME_FILE)
            return outcome if outcome in supervisor.OUTCOMES else states.GONE
        is_local = record.cluster == self.cluster
        return (
            states.GONE if is_local else f"{states.UNRECOGNIZED} (on {record.cluster})"
        )

    def explain_state(self, record: JobRecord, state: str) -> str:  # noqa: ARG002
        return ""  # a job waits only for the jobs before it

    def format_cancel_command(self, jobs: Sequence[str], cluster: str) -> str:
        command = shlex.join(["kill", *jobs])
        return command if cluster == self.cluster else f"{command}  # on {cluster}"

    def lookup_instructions(self, folder: Path, record: JobRecord) -> str:
        return (
            f"check with `dsgd-bench status` on {record.cluster}; if that host no "
            f"longer exists, remove the folder {folder} and submit again"
        )

    def describe_unknown_state(
        self, folder: Path, record: JobRecord, state: str
    ) -> str:
        return (
            f"the job {record.job} {state}: {self.lookup_instructions(folder, record)}"
        )


def _spawn_supervisor(folder: Path, ticket: Ticket) -> int:
    """Start the job's supervisor as a detached process and return its PID."""
    os.set_inheritable(ticket.descriptor, True)
    arguments = [str(folder), str(ticket.path), str(ticket.descriptor)]
    append = os.O_WRONLY | os.O_CREAT | os.O_APPEND
    return os.posix_spawn(
        sys.executable,
        [sys.executable, "-P", "-m", supervisor.__name__, *arguments],
        os.environ,
        file_actions=[
            (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
            (os.POSIX_SPAWN_OPEN, 1, str(folder / LOG_FILE), append, 0o666),
            (os.POSIX_SPAWN_DUP2, 1, 2),
        ],
        setsid=True,
        setsigmask=[signal.SIGTERM],  # blocked until the handler is installed
    )

"""The batch system interface that ``submit`` and ``status`` use."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple, Protocol

from dsgd_bench.batch.groups import Submission, TrialGroup
from dsgd_bench.batch.records import JobRecord


@dataclass(frozen=True)
class SubmitResponse:
    """Result of a submission; one of `job`, `rejected` and `inconclusive` is set.

    Attributes
    ----------
    job : str
        Id of the job or job array, if it was definitely accepted.
    rejected : str
        The reason and a remedy, if the job was definitely rejected.
    inconclusive : str
        Description of the response, if it was inconclusive.
    cluster : str
        The cluster that has the job, if the response named one.
    lacks_cores : bool
        Whether fewer cores per rank may end the rejection.
    """

    job: str = ""
    rejected: str = ""
    inconclusive: str = ""
    cluster: str = ""
    lacks_cores: bool = False


class JobRequest(NamedTuple):
    """A job that is yet to be submitted: its trials, and the script that runs them."""

    group: TrialGroup
    script: str


class BatchSystem(Protocol):
    """Interface to a batch system.

    The environment of its running jobs is described separately, by `JobVariables`.
    """

    @property
    def name(self) -> str:
        """Name of the batch system in messages."""

    @property
    def cluster(self) -> str:
        """The cluster that jobs are submitted to; empty for this host's default."""

    def check_node_counts(self, jobs: Sequence[JobRequest]) -> None:
        """Raise a `ConfigError` if it is certain that a job cannot get its nodes.

        Of a study sized by ranks, the jobs that the batch system can run are submitted,
        so `submit` rejects the others one by one.
        """

    def check_preview(self, jobs: Sequence[JobRequest]) -> None:
        """Raise a `ConfigError` for a mistake that only a submission would report."""

    def memory_per_node(self, jobs: Sequence[JobRequest]) -> int | None:
        """Return the most bytes that the ranks on one node may get; None if unknown."""

    def render(self, submission: Submission, group: TrialGroup, folder: Path) -> str:
        """Return the script of the job or job array that runs a group of trials.

        Parameters
        ----------
        folder : Path
            Absolute path of the folder for the script and the copies of its inputs.

        Raises
        ------
        ConfigError
            If the template has an error, or a name or a path cannot be written into a
            script.
        """

    def hidden_variables(self, script: str) -> dict[str, str]:
        """Return the environment variables to hide from submission, with reasons.

        Raises
        ------
        ConfigError
            If a variable would send the job to a cluster that is not queried for it.
        """

    def submit(self, folder: Path, record: JobRecord) -> SubmitResponse:
        """Submit the script in a job's folder.

        Raises
        ------
        DsgdError
            If nothing was submitted because the batch system is unavailable.
        """

    def states(self, job_records: Mapping[Path, JobRecord]) -> dict[Path, str]:
        """Return the state of each job, using the names in `batch.states`.

        Raises
        ------
        LaunchError
            If the batch system is unavailable or does not respond.
        """

    def explain_state(self, record: JobRecord, state: str) -> str:
        """Return why a job is pending or has failed; empty if no reason is known."""

    def format_cancel_command(self, jobs: Sequence[str], cluster: str) -> str:
        """Return the shell command that cancels the jobs with these ids."""

    def lookup_instructions(self, folder: Path, record: JobRecord) -> str:
        """Return instructions for finding a possibly queued job, or resubmitting it."""

    def describe_unknown_state(
        self, folder: Path, record: JobRecord, state: str
    ) -> str:
        """Return a message about a job whose state satisfies `states.is_unknown`."""

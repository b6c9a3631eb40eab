"""The `BatchSystem` implementation for Slurm."""

import os
from collections.abc import Mapping
from pathlib import Path

from dsgd_bench.batch import states
from dsgd_bench.batch.base import Answer
from dsgd_bench.batch.groups import Group, Order
from dsgd_bench.batch.records import Record
from dsgd_bench.batch.script import SCRIPT
from dsgd_bench.batch.slurm import answers, calls, options, queue, script
from dsgd_bench.errors import LaunchError
from dsgd_bench.io import files


class Slurm:
    """`BatchSystem` that uses the commands sbatch, squeue, sacct and scontrol."""

    name = "Slurm"

    @property
    def cluster(self) -> str:
        return os.environ.get(calls.CLUSTERS, "")

    def render(self, order: Order, group: Group, folder: Path) -> str:
        return script.render(order, group, folder)

    def withheld(self, script: str) -> dict[str, str]:
        return options.dropped(script)

    def submit(self, folder: Path, record: Record) -> Answer:
        path = folder / SCRIPT
        words = ["sbatch", "--parsable", f"--job-name={record.name}", str(path)]
        without = options.dropped(files.read_text(path))
        try:
            answer = answers.read(calls.ask(words, without=without))
        except calls.UnansweredError as error:
            answer = Answer(unclear=str(error))
        return answer if answer.job else _looked_for(record, answer)

    def states(self, found: Mapping[Path, Record]) -> dict[Path, str]:
        return queue.of_records(found)

    def how_to_find(self, folder: Path, record: Record) -> str:
        clusters = f" --clusters={record.cluster}" if record.cluster else ""
        return (
            f"check with `squeue --name={record.name}{clusters}` and `sacct "
            f"--name={record.name}{clusters}`; if neither lists it, remove the folder "
            f"{folder} and submit again"
        )

    def unknown(self, folder: Path, record: Record, state: str) -> str:
        if state == states.UNSURE:
            return (
                f"the job {folder.name} may be queued, since sbatch's response was "
                f"inconclusive: {self.how_to_find(folder, record)}"
            )
        return (
            f"the job {record.job or record.name} {state}: dsgd-bench does not "
            "recognize this state, so its trials will not be resubmitted; see "
            "`scontrol show job`"
        )


def _looked_for(record: Record, answer: Answer) -> Answer:
    """Look up the job by name and return its id if found; else return `answer`."""
    try:
        found = queue.find([record], record.cluster)
    except LaunchError:
        return answer
    job, _ = found.get(record.name, ("", ""))
    return Answer(job, cluster=record.cluster) if job else answer

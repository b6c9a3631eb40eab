"""Classification of sbatch's response as accepted, rejected or inconclusive.

Sites print banners around the job id, wrappers print their own messages, and sbatch may
fail after the controller has accepted the job. Only an unambiguous response is trusted.
Any other is inconclusive, and the job is then looked up by name.
"""

import re
import subprocess

from dsgd_bench.batch.base import Answer
from dsgd_bench.batch.slurm.calls import one_line

NUMBER = re.compile(r"^[ \t]*([1-9][0-9]{0,9})(?:;([\w.-]+))?[ \t\r]*$", re.M | re.A)
"""Output line of ``sbatch --parsable``: the job id and, optionally, the cluster."""

SENTENCE = re.compile(
    r"Submitted batch job ([1-9][0-9]{0,9})\b(?: on cluster ([\w.-]*\w))?", re.A
)
"""Output of sbatch without ``--parsable``, which some wrappers print regardless."""

REFUSAL = re.compile(
    r"\berror\b|unrecognized option|invalid|denied|not (allowed|permitted)", re.I
)
"""Phrases of which one must occur for a failure to count as a rejection."""

LOST = re.compile(
    r"timed? ?-?out|zero bytes|unexpected message|(send|receive|shutdown) failure"
    r"|connection (reset|closed|aborted|timed)|broken pipe|temporarily|interrupted",
    re.I,
)
"""Phrases of failures after which the controller may still have accepted the job."""

REMEDIES = {
    "account": "check slurm.account",
    "partition": "check slurm.partition",
    "qos": "check slurm.qos",
    "feature": "check slurm.constraint",
    "time limit": "lower slurm.time",
    "array": "lower slurm.array",
    "gres": "check slurm.gpus_per_node",
    "node count": "lower study.ranks or raise slurm.ranks_per_node",
    "node configuration": "check slurm.ranks_per_node and slurm.cores_per_rank",
    "cpu count": "lower slurm.ranks_per_node or slurm.cores_per_rank",
    "connect": "the batch system may be down; try again later",
}
"""Keyword in sbatch's error message -> remedy; the first match is used."""


def read(said: subprocess.CompletedProcess[str]) -> Answer:
    """Interpret the exit status and output of sbatch."""
    everything = f"{said.stdout}\n{said.stderr}"
    found = set(SENTENCE.findall(everything)) or set(NUMBER.findall(said.stdout))
    numbers = sorted({job for job, _ in found})
    if said.returncode == 0 and len(numbers) == 1:
        return Answer(numbers[0], cluster=max(cluster for _, cluster in found))
    words = one_line(said.stderr) or one_line(said.stdout)
    if (
        said.returncode > 0
        and not numbers
        and REFUSAL.search(everything)
        and not LOST.search(everything)
    ):
        return Answer(refused=f"{words}; {_remedy(words)}")
    ended = (
        f"sbatch exited with status {said.returncode} and printed {words or 'nothing'}"
    )
    told = f", with the job id {' or '.join(numbers)}" if numbers else ""
    return Answer(unclear=ended + told)


def _remedy(words: str) -> str:
    return next(
        (what for key, what in REMEDIES.items() if key in words.lower()),
        "check the machine file",
    )

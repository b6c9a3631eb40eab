"""Classification of sbatch's response as accepted, rejected or inconclusive.

Sites print banners around the job id, wrappers print their own messages, and sbatch may
fail after the controller has accepted the job. Only an unambiguous response is trusted.
Any other is inconclusive, and the job is then looked up by name.
"""

import re
import subprocess

from dsgd_bench.batch.base import SubmitResponse
from dsgd_bench.batch.slurm.commands import one_line
from dsgd_bench.batch.slurm.gpus import WITHOUT_REQUEST

PARSABLE_JOB_ID = re.compile(
    r"^[ \t]*([1-9][0-9]{0,9})(?:;([\w.-]+))?[ \t\r]*$", re.M | re.A
)
"""Output line of ``sbatch --parsable``: the job id and, optionally, the cluster."""

SUBMITTED_MESSAGE = re.compile(
    r"Submitted batch job ([1-9][0-9]{0,9})\b(?: on cluster ([\w.-]*\w))?", re.A
)
"""Output of sbatch without ``--parsable``, which some wrappers print regardless."""

REJECTION_PHRASES = re.compile(
    r"\berror\b|unrecognized option|invalid|denied|not (allowed|permitted|supported)"
    r"|mutually exclusive",
    re.I,
)
"""Phrases of which one must occur for a failure to count as a rejection."""

INCONCLUSIVE_PHRASES = re.compile(
    r"timed? ?-?out|zero bytes|unexpected message|(send|receive|shutdown) failure"
    r"|connection (reset|closed|aborted|timed)|broken pipe|temporarily|interrupted",
    re.I,
)
"""Phrases of failures after which the controller may still have accepted the job."""

BY_SIZE = "set slurm.partitions to choose the partition by the job's size"

CORE_KEYS = (
    "slurm.ranks_per_node or slurm.cores_per_rank (to count hardware threads as cores, "
    "add --threads-per-core=2 to slurm.options)"
)

REMEDIES = {
    r"configuration (source|file)": (
        "Slurm is not configured on this host: submit from a login node, or use "
        "dsgd-bench run"
    ),
    r"max\w*(submit|jobs)|grp\w*(submit|jobs)|too many jobs": (
        "you have too many jobs in the queue: wait until some have finished, or lower "
        "slurm.array"
    ),
    r"(grp|max)\w*(minutes|mins)|budget|allocation (has )?expired|insufficient": (
        "the account's allocation may be used up: lower slurm.time, or ask your site"
    ),
    r"max\w*wall|grpwall|time limit is invalid|partitiontimelimit|maximum time": (
        "lower slurm.time, or choose a slurm.qos or a partition that allows it"
    ),
    r"(min|max|grp)gres": f"check slurm.gpus_per_node, or {BY_SIZE}",
    r"more processors": f"lower {CORE_KEYS}, or {BY_SIZE}",
    r"min(node|cpu|tres|mem)": f"the job is below a minimum size: {BY_SIZE}",
    r"(max|grp)(node|cpu|tres|mem)": (
        f"the job is above a maximum size: check slurm.qos, or {BY_SIZE}"
    ),
    r"node count|partitionnodelimit|partition's limits": (
        f"the partition does not allow this number of nodes: {BY_SIZE}"
    ),
    r"accounting/qos policy": (
        "a limit on the number, size or time of your jobs applies: see "
        "`sacctmgr show qos`, and wait or change the machine file"
    ),
    r"\bmemory\b|--mem\b": "check the memory request in slurm.options",
    r"\baccount\b": "check slurm.account, and that it may use the partition",
    r"partition": "check slurm.partition and slurm.partitions",
    r"qos": "check slurm.qos",
    r"feature": "check slurm.constraint",
    r"time limit": "lower slurm.time",
    r"array": "lower slurm.array",
    r"gres|\bgpus?\b": (
        "check slurm.gpus_per_node; name the GPUs' type in slurm.options, as in "
        f"--gres=gpu:a100:4; or remove the request and {WITHOUT_REQUEST}"
    ),
    r"exclusive|oversubscri": "set slurm.exclusive = false if the site shares nodes",
    r"node configuration": f"check {CORE_KEYS}, or {BY_SIZE}",
    r"cpu count": f"lower {CORE_KEYS}",
    r"connect": "the batch system may be down; try again later",
}
"""Pattern in sbatch's error message -> remedy; the first match is used.

Slurm names the limit, such as ``QOSMaxWallDurationPerJobLimit``, before a general text
that mentions accounting, QOS, sizes and times. The names therefore come first.
"""


def classify(process: subprocess.CompletedProcess[str]) -> SubmitResponse:
    """Interpret the exit status and output of sbatch."""
    output = f"{process.stdout}\n{process.stderr}"
    matches = set(SUBMITTED_MESSAGE.findall(output)) or set(
        PARSABLE_JOB_ID.findall(process.stdout)
    )
    job_ids = sorted({job for job, _ in matches})
    if process.returncode == 0 and len(job_ids) == 1:
        return SubmitResponse(
            job_ids[0], cluster=max(cluster for _, cluster in matches)
        )
    message = one_line(process.stderr) or one_line(process.stdout)
    if (
        process.returncode > 0
        and not job_ids
        and REJECTION_PHRASES.search(output)
        and not INCONCLUSIVE_PHRASES.search(output)
    ):
        for pattern, remedy in REMEDIES.items():
            if re.search(pattern, message, re.I):
                return SubmitResponse(rejected=f"{message}; {remedy}")
        return SubmitResponse(rejected=f"{message}; check the machine file")
    printed = message or "nothing"
    summary = f"sbatch exited with status {process.returncode} and printed {printed}"
    id_note = f", with the job id {' or '.join(job_ids)}" if job_ids else ""
    return SubmitResponse(inconclusive=summary + id_note)

"""Classification of sbatch's response as accepted, rejected or inconclusive.

Sites print banners around the job id, wrappers print their own messages, and sbatch may
fail after the controller has accepted the job. Only an unambiguous response is trusted.
Any other is inconclusive, and the job is then looked up by name.
"""

import re
import subprocess

from dsgd_bench.batch.base import SubmitResponse
from dsgd_bench.batch.slurm.commands import join_lines, one_line
from dsgd_bench.batch.slurm.gpus import WITHOUT_REQUEST

PARSABLE_JOB_ID = re.compile(
    r"^[ \t]*([1-9][0-9]{0,9})(?:;([\w.-]+))?[ \t\r]*$", re.M | re.A
)
"""Output line of ``sbatch --parsable``: the job id and, optionally, the cluster."""

LABELED_NUMBER = re.compile(r"^(?!.*(job|submit)).*:\s*\n[ \t]+[0-9]+\b", re.M | re.I)
"""An indented number under a label, such as a balance; sbatch never indents."""

FINAL_REASON = re.compile(r"Batch job submission failed: ")
"""The line with which sbatch gives up."""

RETRY = re.compile(r"retrying", re.I)
"""A line on an earlier attempt, which may have queued the job."""

SUBMITTED_MESSAGE = re.compile(
    r"Submitted batch job ([1-9][0-9]{0,9})\b(?: on cluster ([\w.-]*\w))?", re.A
)
"""Output of sbatch without ``--parsable``, which some wrappers print regardless."""

REJECTION_PHRASES = re.compile(
    r"\berror\b|unrecognized option|invalid|denied|not (allowed|permitted|supported)"
    r"|mutually exclusive",
    re.I,
)
"""Phrases that distinguish an error message from a site's banner."""

MIN_INTERRUPTED_STATUS = 124
"""Exit status from which a wrapper may have been cut off, as by timeout or ssh."""

DECORATION = re.compile(r"^\W*$|\.\.\.?\s*\[?(ok|passed|done)\W*$", re.I)
"""A line of a banner that has no text, or reports a check that has passed."""

MAX_REASON_CHARACTERS, REASON_LINES = 800, 3
"""The end of each stream that is quoted, and the lines that choose the remedy."""

INCONCLUSIVE_PHRASES = re.compile(
    r"timed? ?-?out|zero bytes|unexpected message|(send|receive|shutdown) failure"
    r"|connection (reset|closed|aborted|timed)|broken pipe|interrupted"
    r"|temporarily unable|resource temporarily",
    re.I,
)
"""Phrases of failures after which the controller may still have accepted the job."""

BY_SIZE = "set slurm.partitions to choose the partition by the job's size"

CORE_KEYS = (
    "slurm.ranks_per_node or slurm.cores_per_rank (to count hardware threads as cores, "
    "add --threads-per-core=2 to slurm.options)"
)

CORE_PATTERNS = r"more processors", r"node configuration", r"cpu count"
"""The patterns of `REMEDIES` that fewer cores may cure."""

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
    unlabeled = process.stdout
    if process.returncode:
        unlabeled = LABELED_NUMBER.sub("", unlabeled)
    matches = set(
        SUBMITTED_MESSAGE.findall(output) or PARSABLE_JOB_ID.findall(unlabeled)
    )
    job_ids = sorted({job for job, _ in matches})
    if process.returncode == 0 and len(job_ids) == 1:
        return SubmitResponse(
            job_ids[0], cluster=max(cluster for _, cluster in matches)
        )
    stdout, stderr = map(_list_lines, (process.stdout, process.stderr))
    quotes = [one_line("\n".join(x), MAX_REASON_CHARACTERS) for x in (stdout, stderr)]
    message = join_lines(quotes).removesuffix(".")
    if not job_ids and _is_rejection(process.returncode, stdout, stderr):
        pattern = _find_pattern(stdout, stderr)
        rejected = f"{message}; {REMEDIES.get(pattern, 'check the machine file')}"
        return SubmitResponse(rejected=rejected, lacks_cores=pattern in CORE_PATTERNS)
    printed = message or "nothing"
    summary = f"sbatch exited with status {process.returncode} and printed {printed}"
    id_note = f", with the job id {' or '.join(job_ids)}" if job_ids else ""
    return SubmitResponse(inconclusive=summary + id_note)


def _list_lines(output: str) -> list[str]:
    return [line for line in output.splitlines() if not DECORATION.search(line)]


def _is_rejection(status: int, stdout: list[str], stderr: list[str]) -> bool:
    """Return whether sbatch failed with a reason that rules out a queued job."""
    errors = list(filter(REJECTION_PHRASES.search, stdout + stderr))
    reasons = [*errors, *stdout[-1:], *stderr[-1:]]
    if final := list(filter(FINAL_REASON.search, stdout + stderr)):
        reasons = [*final, *filter(RETRY.search, errors)]
    if status <= 0 or any(map(INCONCLUSIVE_PHRASES.search, reasons)):
        return False
    return bool(reasons if status < MIN_INTERRUPTED_STATUS else errors)


def _find_pattern(stdout: list[str], stderr: list[str]) -> str:
    for lines in stderr, stdout:
        reason = "\n".join(lines[-REASON_LINES:])
        for pattern in REMEDIES:
            if re.search(pattern, reason, re.I):
                return pattern
    return ""

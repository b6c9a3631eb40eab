"""The causes of failures that no trial of a study's answer records."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from dsgd_bench.batch.local.system import LOG_FILE
from dsgd_bench.io import files
from dsgd_bench.io.escape import printable
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.study.ranks import crash_output
from dsgd_bench.study.reuse import review
from dsgd_bench.trace import trials

MESSAGE_PREFIX = "dsgd-bench: "


def describe_failed_stages(folder: Path) -> Iterator[str]:
    """Yield the first cause for each stage of a plan in which runs have failed."""
    for name in trials.PILOT_RUNS, trials.PROBES, trials.SEARCHES:
        if failed := [run for run in trials.find(folder / name) if run.has_failed]:
            count = pluralize(len(failed), review.NOUNS[name])
            reason = printable(failed[0].reason.partition("\n")[0])
            yield f"{count} failed, such as {name}/{failed[0].name}: {reason}"


def read_last_error(job_folder: Path) -> str:
    """Return the message with which a job's log ends, and the log; "" without one."""
    for log in (*sorted(job_folder.glob("slurm-*.out")), job_folder / LOG_FILE):
        with suppress(OSError):
            output = files.read_tail(log)
            message = crash_output.find_last_message(output)
            last = output.rstrip().rpartition("\n")[2]
            if last.startswith(MESSAGE_PREFIX):  # its remedy must not be cut off
                message = printable(last.removeprefix(MESSAGE_PREFIX))
            if message:
                return f"{message} (the end of {log})"
    return ""

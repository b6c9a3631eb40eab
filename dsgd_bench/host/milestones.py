"""Timestamps of the start-up and shutdown phases of a trial, recorded by rank 0.

They are written only if the variable `FILE_VARIABLE` is set, as by ``dsgd-bench bench
startup``.
"""

import os
import time
from pathlib import Path

from dsgd_bench.host import environment

FILE_VARIABLE = "DSGD_BENCH_MILESTONES"
"""Environment variable with the path of the file to which rank 0 appends timestamps."""


def record_phase_end(phase: str) -> None:
    """Record the end of a phase, if this is rank 0 and recording is enabled."""
    if (path := os.environ.get(FILE_VARIABLE)) and not environment.launcher_rank():
        with Path(path).open("a", encoding="utf-8") as file:
            file.write(f"{phase} {time.time()}\n")


def read_durations(path: Path, start: float) -> dict[str, float]:
    """Return each phase's duration in seconds; the first phase starts at `start`."""
    seconds: dict[str, float] = {}
    for line in path.read_text(encoding="utf-8").splitlines():
        phase, _, timestamp = line.rpartition(" ")
        seconds[phase] = seconds.get(phase, 0.0) + float(timestamp) - start
        start = float(timestamp)
    return seconds

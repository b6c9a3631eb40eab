"""Fuzzer: damage files and check that every command reports a clear error.

    python tests/fuzz/fuzz.py [--seed N] [--scale X] [--only KIND:NUMBER]

At scale 1, it tries 5,000 configurations, 2,000 damaged results folders, 500
checkpoints and shards, 1,000 bundles, 1,000 archives, and 20 checkpoints that are
resumed on MPI ranks. A case fails on a traceback, a wrong count, or use of more than 10
s of CPU time or 1 GB of memory. The output ends with counts per kind. The exit status
is 1 if any case failed.
"""

import argparse
import os
import sys
import tempfile
import time
from functools import partial
from pathlib import Path

for _name in ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS"):
    os.environ.setdefault(_name, "1")  # before NumPy loads: workers are forked

from tests.fuzz import cases, published, workers  # noqa: E402

SIZES = {
    "configurations": 5000,
    "folders": 2000,
    "pieces": 500,
    "bundles": 1000,
    "archives": 1000,
    "resumes": 20,
}
"""Number of cases of each kind at scale 1; the last kind launches MPI ranks."""

SHOWN = 5


def fuzz(seed: int, kinds: dict[str, range], *, jobs: int) -> list[workers.Failure]:
    """Run cases of the given kinds, print their counts, and return the failures."""
    failures: list[workers.Failure] = []
    with tempfile.TemporaryDirectory(prefix="dsgd-fuzz-") as folder:
        home = Path(folder)
        cases.prepare(home)
        if kinds.keys() & {"bundles", "archives"}:
            published.prepare(home)
        work = {
            "configurations": partial(cases.configuration, home, seed),
            "folders": partial(cases.folder, home, cases.truth(home), seed),
            "pieces": partial(cases.piece, home, seed),
            "bundles": partial(published.bundle, home, seed),
            "archives": partial(published.archive, home, seed),
            "resumes": partial(cases.resume, home, seed),
        }
        workers.unlimited()
        for kind, numbers in kinds.items():
            began, worked = time.monotonic(), _worked()
            found = workers.run(kind, numbers, work[kind], jobs)
            failures += found
            print(
                f"{kind}: {len(numbers)} tried, {len(found)} wrong, "
                f"{time.monotonic() - began:.0f} s, {_worked() - worked:.0f} s of a "
                "processor",
                flush=True,
            )
    return failures


def _worked() -> float:
    """Return the CPU seconds used by cases so far."""
    return sum(os.times()[2:4])


def main(words: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--scale", type=float, default=1.0)
    parser.add_argument("--only", help="some, such as folders:17 or folders:0-25")
    parser.add_argument("--jobs", type=int, default=len(os.sched_getaffinity(0)))
    arguments = parser.parse_args(words)
    kinds = {
        kind: range(max(1, round(size * arguments.scale)))
        for kind, size in SIZES.items()
    }
    if arguments.only:
        kind, _, numbers = arguments.only.partition(":")
        first, _, last = numbers.partition("-")
        kinds = {kind: range(int(first), int(last or int(first) + 1))}
    failures = fuzz(arguments.seed, kinds, jobs=arguments.jobs)
    for failure in sorted(failures, key=lambda each: len(each.why))[:SHOWN]:
        print(
            f"{failure.kind} {failure.number}: {failure.why.strip()}\n"
            f"again: make fuzz SEED={arguments.seed} "
            f"CASE={failure.kind}:{failure.number}"
        )
    if failures:
        names = " ".join(f"{each.kind}:{each.number}" for each in failures)
        print(f"seed {arguments.seed}, wrong: {names}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())

"""Full disk: commands print the cause and any results that are available.

Each command runs in its own mount namespace with a small tmpfs, so that all writes
fail: traces, the log, the ERROR file and the report.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys

import pytest

from tests.support.small_study import small_study


def may_mount() -> bool:
    if os.geteuid() or shutil.which("unshare") is None:
        return False
    words = ["unshare", "-m", "mount", "-t", "tmpfs", "-o", "size=1m", "none", "/mnt"]
    return subprocess.run(words, check=False, capture_output=True).returncode == 0


pytestmark = pytest.mark.skipif(
    not may_mount(), reason="a tmpfs of a test's own cannot be mounted here"
)

SMALL = small_study("allreduce", seconds=0.01)

FILLING = ("study.budget={seconds=600}", "compute.seconds=1e-5")
"""Overrides that make a trial record far more than the test disks can hold, even on a
busy machine. The trial ends when the disk is full or the command times out.
"""


@pytest.fixture
def on_disk(dsgd_bench):
    """Return a function that runs a command with a small tmpfs mounted at ``disk``."""
    (dsgd_bench.folder / "disk").mkdir()

    def run(size, *words, before="true", after="true"):
        command = shlex.join(map(str, words))
        script = (
            f"mount -t tmpfs -o size={size} none disk && {before} && {command}; "
            f"status=$?; {after}; exit $status"
        )
        done = subprocess.run(
            ["unshare", "-m", "sh", "-c", script],
            cwd=dsgd_bench.folder,
            env=dsgd_bench.environment(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=100,
            check=False,
        )
        assert "Traceback" not in done.stderr + done.stdout
        return done

    return run


def words(dsgd_bench, verb, study, *changes):
    more = [word for change in changes for word in ("--set", change)]
    return [*dsgd_bench.words(verb, study, *more), "--results", "disk"]


def temporary_files(text):
    """Return the files in a listing that should have been renamed or removed."""
    return [name for name in text.split() if ".part" in name or ".probe" in name]


@pytest.mark.slow
def test_a_run_whose_disk_is_full_prints_the_reason(dsgd_bench, on_disk):
    study = dsgd_bench.study(text=SMALL)
    command = words(dsgd_bench, "run", study, *FILLING)
    done = on_disk("250k", *command, after="find disk; wc -c disk/*/*/log.txt")
    assert done.returncode == 1
    assert "cannot write its trace" in done.stderr
    assert "No space left on device" in done.stderr
    assert "free some space" in done.stderr
    assert "DSGD_BENCH_RESULT FAIL" in done.stdout
    assert not temporary_files(done.stdout)


@pytest.mark.slow
def test_a_simulation_whose_trace_does_not_fit_is_a_failed_trial(dsgd_bench, on_disk):
    """The ERROR file is empty on a full disk, which must not count as success."""
    study = dsgd_bench.study(text=SMALL)
    changes = ("study.ranks=4", "study.budget={steps=300}")
    command = words(dsgd_bench, "simulate", study, *changes)
    done = on_disk("24k", *command, after="find disk")
    assert done.returncode == 1, done.stderr
    assert "No space left on device" in done.stderr
    assert "DSGD_BENCH_RESULT FAIL" in done.stdout
    assert "READY" not in done.stdout
    assert not temporary_files(done.stdout)


@pytest.mark.slow
def test_numbers_are_printed_where_no_report_can_be_written(dsgd_bench, on_disk):
    study = dsgd_bench.study(text=SMALL)
    dsgd_bench("simulate", study)
    results = dsgd_bench.folder / "results" / "tiny"
    for report in results.glob("*.*"):
        report.unlink()
    fill = f"cp -r {results} disk/ && dd if=/dev/zero of=disk/ballast status=none; true"
    report = dsgd_bench.words("report", "disk/tiny")
    done = on_disk("300k", *report, before=f"({fill})", after="find disk")
    assert done.returncode == 1
    assert "FOM time_per_epoch[allreduce" in done.stdout
    said = " ".join(done.stdout.split())
    assert "cannot be written to disk/tiny (No space left on device)" in said
    assert "DSGD_BENCH_RESULT OK" in said
    assert not temporary_files(done.stdout)


@pytest.mark.slow
def test_trials_before_the_disk_was_full_are_still_reported(dsgd_bench, on_disk):
    long = small_study("allreduce", budget="seconds = 3", seconds=0.01)
    kinds = long + '\n[[algorithm]]\nkind = "localsgd"\n'
    study = dsgd_bench.study(text=kinds)
    # fill the disk as soon as either trial has finished
    filler = (
        "(until ls disk/tiny/*/READY; do sleep 0.02; done; "
        "dd if=/dev/zero of=disk/ballast) >/dev/null 2>&1 & true"
    )
    command = words(dsgd_bench, "run", study)
    done = on_disk("2m", *command, before=f"{{ {filler}; }}")
    assert done.returncode == 1, done.stderr
    assert done.stdout.count("FOM time_per_epoch[") == 1
    # the second trial hits the full disk when it starts or when a rank flushes
    assert re.search(r"cannot (write|be written)", done.stderr), done.stderr


FULL = "dd if=/dev/zero of=disk/ballast status=none 2>/dev/null; true"

WRITERS = {
    "checkpoint": """
import numpy as np
from pathlib import Path
from dsgd_bench.fabric import ledger
from dsgd_bench.errors import TraceError
from dsgd_bench.trace import checkpoint
rows = np.zeros((0, len(ledger.COLUMNS)))
kept = {"x": np.random.default_rng(0).random(100_000)}
try:
    saved = checkpoint.Checkpoint(1, 0.1, kept, {}, rows)
    checkpoint.write(Path("disk"), 3, saved, trial="x")
except TraceError as error:
    print("said:", error)
""",
    "profile": """
from pathlib import Path
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.machine_profile import Profile
measured = Profile(**{name: None for name in Profile.__struct_fields__})
try:
    measured.write(Path("disk/profile.json"))
except ConfigError as error:
    print("said:", error)
""",
}


@pytest.mark.parametrize("what", WRITERS)
def test_what_does_not_fit_is_said_and_leaves_nothing(dsgd_bench, on_disk, what):
    command = [sys.executable, "-c", WRITERS[what]]
    before = f"({FULL})" if what == "profile" else "true"
    done = on_disk("100k", *command, before=before, after="find disk -type f")
    assert done.returncode == 0, done.stderr
    assert "said: " in done.stdout
    assert "(No space left on device)" in done.stdout
    files = [line for line in done.stdout.splitlines() if line.startswith("disk/")]
    assert [name for name in files if "ballast" not in name] == []


def test_a_target_on_a_full_disk_is_refused_before_anything_is_measured(
    dsgd_bench, on_disk
):
    command = dsgd_bench.words("bench", "kernels", "-m", "64K", "--json", "disk/x.json")
    done = on_disk("100k", *command, before=f"({FULL})", after="find disk")
    assert done.returncode == 2
    assert "--json disk/x.json cannot be written (No space left" in done.stderr
    assert "x.json" not in done.stdout

"""The command in the warning about a disturbed machine repeats just those trials."""

import shlex
from functools import partial

import h5py
import pytest

from tests.support.studies.small_study import small_study

pytestmark = pytest.mark.slow


def set_lost_time(trace, fraction):
    with h5py.File(trace, "r+") as file:
        file["cpu_interval"][...] = 1.0
        file["core_wait"][...] = file["throttled"][...] = 0.0
        file["steal"][...] = fraction


@pytest.mark.parametrize("in_job", [False, True])
def test_the_printed_command_repeats_only_the_disturbed_trial(dsgd_bench, in_job):
    run = partial(dsgd_bench.in_job, 2) if in_job else dsgd_bench
    study = dsgd_bench.study(text=small_study("allreduce", budget="steps = 4"))
    words = "run", study, "--set", "study.repeats = 2"
    assert run(*words).returncode == 0
    folder = dsgd_bench.folder / "results" / study.stem
    quiet, disturbed = folder.glob("*/trace.h5")
    set_lost_time(quiet, 0.0)
    set_lost_time(disturbed, 0.5)
    before = {trace: trace.read_bytes() for trace in (quiet, disturbed)}

    report = dsgd_bench("report", folder, COLUMNS="80").stdout
    assert "disturbed in 1 of 2 runs" in report
    (line,) = [x.strip() for x in report.splitlines() if "--rerun-disturbed" in x]
    if in_job:
        assert "dsgd-bench" not in line
        again = run(*words, "--rerun-disturbed")
    else:
        again = run(*shlex.split(line.removeprefix("dsgd-bench ")))
    assert again.returncode == 0, again.stderr
    assert quiet.read_bytes() == before[quiet]
    assert disturbed.read_bytes() != before[disturbed]
    (kept,) = folder.glob("_superseded/*/trace.h5")
    assert kept.read_bytes() == before[disturbed]

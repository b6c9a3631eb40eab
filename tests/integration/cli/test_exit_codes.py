"""Exit status and final output line after running a study."""

import re
import subprocess
from pathlib import Path

import h5py
import pytest

MISSED = "measure.target={loss=1e-9}"
REACHED = "measure.target={loss=100.0}"
LAST = re.compile(r"DSGD_BENCH_RESULT (OK|FAIL) id=[0-9a-f]{12}")


def result_status(process: subprocess.CompletedProcess[str]) -> str:
    result = LAST.fullmatch(process.stdout.splitlines()[-1])
    assert result, process.stdout + process.stderr
    return result[1]


def traces(results: Path) -> list[Path]:
    return sorted(results.glob("*/trace.h5"))


@pytest.mark.slow
def test_exit_code_is_0_at_the_target_and_4_otherwise(dsgd_bench):
    study = dsgd_bench.study()
    reached = dsgd_bench("run", study, "--set", REACHED)
    assert (reached.returncode, result_status(reached)) == (0, "OK")
    assert "FOM trials_invalid 0 count" in reached.stdout
    assert re.search(r"^FOM time_to_target\[adpsgd,\S+\] 0 s$", reached.stdout, re.M)

    missed = dsgd_bench("run", study, "--set", MISSED)
    assert (missed.returncode, result_status(missed)) == (4, "OK"), missed.stderr
    assert re.search(r"^FOM time_to_target\[adpsgd,\S+\] inf s$", missed.stdout, re.M)
    # the other trial is in the same folder but does not belong to this study
    assert "FOM trials 1 count" in missed.stdout


@pytest.mark.slow
def test_failed_verification_gives_exit_code_3(dsgd_bench):
    study = dsgd_bench.study()
    assert dsgd_bench("run", study, "--set", MISSED).returncode == 4
    (path,) = traces(dsgd_bench.folder / "results" / "tiny")
    with h5py.File(path, "r+") as file:
        file["samples_done"][0] += 1.0
    again = dsgd_bench("run", study, "--set", MISSED)
    assert (again.returncode, result_status(again)) == (3, "FAIL")
    assert "every gradient counted" in again.stdout
    report = dsgd_bench("report", path.parents[1], "--mllog")
    assert (report.returncode, result_status(report)) == (0, "FAIL")
    assert "MLLOG" not in report.stdout, "only valid trials have a log"


@pytest.mark.library
@pytest.mark.slow
def test_exit_code_is_the_same_inside_an_mpi_job(dsgd_bench):
    process = dsgd_bench.in_job(2, "run", dsgd_bench.study(), "--set", MISSED)
    assert process.returncode == 4, process.stderr
    assert len(LAST.findall(process.stdout)) == 1, "one rank speaks for all"


@pytest.mark.slow
@pytest.mark.parametrize("argv", [("list",), ("report", "results")])
def test_broken_pipe_ends_the_command_quietly(dsgd_bench, argv):
    assert dsgd_bench("run", dsgd_bench.study()).returncode == 0
    process = subprocess.run(
        ["bash", "-c", '"$@" | true; exit ${PIPESTATUS[0]}', "-"]
        + dsgd_bench.argv(*argv),
        cwd=dsgd_bench.folder,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (process.returncode, process.stderr) == (1, "")

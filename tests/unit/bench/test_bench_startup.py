"""Start-up and shutdown benchmark: phases and table, without launching ranks."""

from dsgd_bench.bench.startup import (
    PHASES,
    StartupOptions,
    StartupTimings,
    format_results,
)
from dsgd_bench.host import milestones


def test_phases_are_the_times_between_milestones_of_the_first_rank(
    tmp_path, monkeypatch
):
    file = tmp_path / "milestones"
    monkeypatch.setenv(milestones.FILE_VARIABLE, str(file))
    times = iter((12.0, 15.0))
    monkeypatch.setattr(milestones.time, "time", lambda: next(times))
    monkeypatch.setenv("PMI_RANK", "0")
    milestones.record_phase_end("imports")
    milestones.record_phase_end("MPI_Init")
    monkeypatch.setenv("PMI_RANK", "1")
    milestones.record_phase_end("preflight")
    assert milestones.read_durations(file, start=10.0) == {
        "imports": 2.0,
        "MPI_Init": 3.0,
    }


def test_a_ratio_is_one_of_medians_and_has_a_line_for_programs():
    phases = [dict.fromkeys(PHASES, seconds) for seconds in (0.5, 1.0, 9.0)]
    found = {2: StartupTimings([2.0, 4.0, 100.0], phases)}
    lines = format_results(found, StartupOptions.from_argv(["-n", "2", "-i", "3"]))
    assert "FOM startup_ratio_2 1.5 1" in lines
    assert lines[1].split()[:4] == ["2", "4", "6", "1.50"]
    assert lines[-1] == "dsgd-bench bench startup -n 2 -i 3"

"""Timestamps of the start-up phases of a trial."""

from dsgd_bench.host import milestones


def test_phases_are_the_intervals_between_milestones_of_rank_0(tmp_path, monkeypatch):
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


def test_durations_of_a_repeated_phase_are_summed(tmp_path):
    path = tmp_path / "milestones"
    path.write_text("imports 11.0\nwarm up 13.0\nimports 13.5\n")
    assert milestones.read_durations(path, 10.0) == {"imports": 1.5, "warm up": 2.0}

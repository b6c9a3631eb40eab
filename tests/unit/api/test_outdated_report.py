"""A report's files do not outlast the start of a run that changes its answer."""

import pytest

import dsgd_bench as db
from dsgd_bench.report import write_report

STUDY = {
    "study": {"ranks": 2, "budget": {"steps": 5}},
    "problem": {"kind": "quadratic"},
    "algorithm": {"kind": "allreduce"},
    "compute": {"mode": "emulated", "seconds": 0.01},
}


@pytest.mark.slow
@pytest.mark.usefixtures("no_figures")
def test_only_a_new_run_removes_the_report(tmp_path):
    def simulate(rate):
        study = db.read_study(STUDY, {"optimizer.lr": rate}, name="toy")
        db.simulate(study, results=tmp_path, progress=False)

    simulate(0.01)
    page, notes = tmp_path / "toy/report.html", tmp_path / "toy/report.md"
    write_report(tmp_path / "toy")
    notes.write_text("my own notes")
    simulate(0.01)
    assert page.exists()
    simulate(0.02)
    assert not page.exists()
    assert not (tmp_path / "toy/summary.json").exists()
    assert notes.read_text() == "my own notes"

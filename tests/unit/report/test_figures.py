"""Figure files of a report: publication formats and the data behind each figure."""

import csv
from typing import Any

import numpy as np
import pytest
from matplotlib.figure import Figure

from dsgd_bench import report
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.metrics.blocked_time import TIME_SLICES, BlockedMap
from dsgd_bench.report.figures import (
    blocked_time,
    output_file,
    registry,
    time_breakdown,
)
from tests.support import synthetic

KINDS = ("allreduce", "adpsgd")
FACTOR = 10.0


@pytest.fixture(scope="module")
def studies(tmp_path_factory):
    """Return a study in which one of four workers is slow, or none is."""
    folder = tmp_path_factory.mktemp("results") / "toy"
    for kind in KINDS:
        for factor in (1.0, FACTOR):
            toy = synthetic.run(synthetic.trial(kind, factor=factor), moments=10)
            synthetic.save(toy, folder)
    return report.read_report(folder).studies


@pytest.fixture
def rows(studies, tmp_path):
    """Return a function that draws figures of one kind and reads their data."""

    def read(kind: str) -> list[dict[str, str]]:
        drawings, remarks = registry.draw(studies, tmp_path, kind)
        assert remarks == []
        (drawing,) = drawings
        assert drawing.extra_files == (drawing.path.with_suffix(".csv"),)
        with drawing.extra_files[0].open() as file:
            return list(csv.DictReader(file))

    return read


@pytest.mark.slow
def test_the_loss_of_every_run_is_beside_its_figure(studies, rows):
    result = [(float(row["time [s]"]), float(row["loss [1]"])) for row in rows("loss")]
    curves = [row.quality.curve for row in studies[0].rows]
    assert result == [point for curve in curves for point in curve]


def test_every_figure_has_data_with_a_name_for_each_column(studies):
    planned = [*registry.plan_figures(studies, registry.Path())]
    assert {plan.kind for plan in planned} == {"loss", "slowdown", "time", "blocked"}
    for plan in planned:
        records = [*plan.records()]
        assert len({tuple(record) for record in records}) == 1


@pytest.mark.slow
def test_a_paper_gets_its_formats_without_latex(studies, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", "")
    drawings, remarks = registry.draw(studies, tmp_path, "time", ["pdf", "pgf", "svg"])
    assert remarks == []
    _, *others = drawings[0].extra_files
    pdf, pgf, svg = (path.read_bytes() for path in others)
    assert pdf.startswith(b"%PDF")
    assert b"/Type3" not in pdf  # journals reject Type 3 fonts
    assert rb"\begin{pgfpicture}" in pgf
    assert b"no slowdown" in pgf
    assert b"<svg" in svg


def test_what_latex_takes_for_commands_is_text_in_pgf(tmp_path):
    figure = Figure()
    figure.text(0.5, 0.5, r"a_b #1 & {$x$} \input")
    output_file.save(figure, tmp_path / "figure.pgf")
    text = (tmp_path / "figure.pgf").read_text()
    assert r"a\_b \#1 \& \{\$x\$\} \textbackslash{}input" in text


@pytest.mark.slow
def test_a_command_writes_the_format_that_is_asked_for(tmp_path, command):
    folder = tmp_path / "toy"
    synthetic.save(synthetic.run(synthetic.trial()), folder)
    status, errors = command("report", folder, "--figure-format", "pdf")
    assert (status, errors) == (0, "")
    assert (folder / "figures" / "toy-time.pdf").stat().st_size > 1000


def test_workers_are_blocked_as_long_as_they_wait_and_transfer():
    toy = synthetic.run(synthetic.trial("allreduce", factor=FACTOR))
    result = BlockedMap.of(toy)
    step = float(toy["duration"][0, 0])
    waits = (FACTOR - 1.0) * synthetic.COMPUTE
    slow, fast = synthetic.MOVING / step, (waits + synthetic.MOVING) / step
    assert result.shares.shape == (4, TIME_SLICES)
    assert result.until == pytest.approx(step * toy["steps_done"][0])
    assert result.shares[0] == pytest.approx(slow)
    assert result.shares[1:] == pytest.approx(fast)


def test_a_worker_that_ended_early_is_not_blocked_but_gone():
    toy = synthetic.run(synthetic.trial("adpsgd"))
    half = toy["start"].shape[1] // 2
    toy.arrays["duration"][1, half:] = np.nan
    shares = BlockedMap.of(toy).shares
    gone = np.isnan(shares)
    assert not gone[[0, 2, 3]].any()
    assert gone[1].sum() == pytest.approx(TIME_SLICES / 2, abs=1)


def test_a_run_without_steps_has_no_slices():
    toy = synthetic.run(synthetic.trial())
    toy.arrays["duration"][:] = np.nan
    assert BlockedMap.of(toy).shares.size == 0


@pytest.mark.slow
def test_the_panel_has_room_below_the_names_of_many_algorithms(tmp_path):
    """One name is so long that the legend has a single column."""
    slowmo = {"every": 8, "outer_lr": 1.0, "outer_momentum": 0.5, "nesterov": False}
    for name in list(ALGORITHMS)[:20]:
        settings = slowmo if name == "diloco" else None
        toy = synthetic.run(synthetic.trial(name, settings=settings), moments=10)
        synthetic.save(toy, tmp_path / "toy")
    studies = report.read_report(tmp_path / "toy").studies
    assert "outer_momentum 0.5" in str([line.algorithm for line in studies[0].configs])
    _, remarks = registry.draw(studies, tmp_path, "loss")
    assert remarks == []  # matplotlib warns if the layout does not fit


def test_of_thousands_of_ranks_some_have_a_dot_the_slowest_among_them(tmp_path):
    toy = synthetic.run(synthetic.trial("adpsgd", factor=FACTOR, ranks=2000))
    synthetic.save(toy, tmp_path / "toy")
    (study,) = report.read_report(tmp_path / "toy").studies
    drawn: Any = time_breakdown.plot_time_breakdown(study.configs)
    (dots,) = drawn.axes[1].lines
    ratio, done = dots.get_xdata(), toy["steps_done"]
    assert len(ratio) == time_breakdown.MAX_DOTS
    assert ratio[[0, -1]] == pytest.approx([done.min(), done.max()] / done.mean())


def test_the_figure_has_a_stripe_for_every_algorithm_under_each_slowdown(studies):
    drawn: Any = blocked_time.plot_blocked_time(studies[0].configs)
    panels = [axes for axes in drawn.axes if axes.images]
    titles = [axes.get_title() for axes in panels]
    assert titles == ["no slowdown", "10x on rank 0"]
    assert [len(axes.images) for axes in panels] == [len(KINDS)] * 2
    assert blocked_time.has_data(studies[0].configs)

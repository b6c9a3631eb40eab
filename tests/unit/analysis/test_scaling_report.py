"""Excess loss against total gradients: power laws, speedups, table and figure.

On the toy cluster, n workers that take K steps each have a mean excess loss of
`CONSTANT` (n K)^-1/2. Each step takes `STEP` seconds.
"""

from dataclasses import replace
from typing import Any

import numpy as np
import pytest

from dsgd_bench import report
from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.analysis.metrics import scaling
from dsgd_bench.report.figures import scaling as scaling_figure
from dsgd_bench.report.tables import scaling as scaling_table
from dsgd_bench.report.tables.numbers import MISSING
from tests.support import synthetic
from tests.support.scaling_runs import (
    CONSTANT,
    GRADIENTS,
    OPTIMUM,
    WORKERS,
    scaling_trace,
)

pytestmark = pytest.mark.usefixtures("few_figures")


def scaling_rows(kind="allreduce", *, workers=WORKERS, **changes):
    runs = (
        scaling_trace(n, gradients // n, kind, **changes)
        for n in workers
        for gradients in GRADIENTS
    )
    return [summarize(each) for each in runs]


def with_excess(row, excess):
    return replace(row, quality=replace(row.quality, excess=excess))


def batch_of_64(row):
    return row.trial.factors | {"problem.batch": "64"}


def test_the_excess_is_that_of_the_whole_run_and_of_the_workers_that_were_judged():
    row = summarize(scaling_trace(4, 256))
    assert row.quality.excess == pytest.approx(CONSTANT / 32)
    assert row.quality.local_excess == pytest.approx(3 * CONSTANT / 32)
    assert row.times.gradients == 1024


def test_moments_count_by_the_gradients_between_them():
    trace = scaling_trace(1, 64)
    trace.arrays["moment_samples"] = np.array([0.0, 1.0, 2.0, 3.0, 64.0])
    heights = trace["loss_of_mean"] - OPTIMUM
    expected = heights[:4].sum() - heights[[0, 3]].sum() / 2 + 61 * heights[3:].mean()
    assert summarize(trace).quality.excess == pytest.approx(expected / 64)


@pytest.mark.parametrize("change", ["unknown", "diverged", "not judged"])
def test_without_a_finite_loss_or_an_optimum_there_is_no_excess(change):
    trace = scaling_trace(4, 64, optimum=None if change == "unknown" else OPTIMUM)
    if change == "diverged":
        trace.arrays["loss_of_mean"][-1] = trace.arrays["local_loss"][:, -1] = np.inf
    if change == "not judged":
        for name in ("moment_samples", "moment_time", "loss_of_mean"):
            trace.arrays[name] = np.empty(0)
        for name in ("accuracy_of_mean", "norm_of_mean", "consensus_distance"):
            trace.arrays[name] = np.empty(0)
        trace.arrays["local_loss"] = np.empty((4, 0))
    row = summarize(trace)
    assert (row.quality.excess, row.quality.local_excess) == (None, None)


def test_a_power_law_is_found_again_for_every_number_of_workers():
    result = scaling.scaling_curves(
        scaling_rows() + scaling_rows("adpsgd", power=-0.25)
    )
    assert [(each.algorithm, each.workers) for each in result] == [
        (kind, n) for kind in ("allreduce", "adpsgd") for n in WORKERS
    ]
    for curve in result:
        power = -0.25 if curve.algorithm == "adpsgd" else -0.5
        assert curve.slope(scaling.average_model_excess) == pytest.approx(power)
        assert curve.slope(scaling.local_model_excess) == pytest.approx(power)


@pytest.mark.parametrize("what", ["steps", "seconds"])
def test_speedup_is_the_number_of_workers_where_nobody_loses_anything(what):
    result = scaling.scaling_curves(scaling_rows(workers=(4, 8, 16)))
    times = [scaling.speedup(each, result, what) for each in result]
    assert times == pytest.approx([1, 2, 4])


def test_who_needs_twice_as_many_gradients_has_half_the_speedup():
    worse = [
        with_excess(row, row.quality.excess * 2**0.5)
        if row.trial.workers == 16
        else row
        for row in scaling_rows()
    ]
    result = scaling.scaling_curves(worse)
    times = [scaling.speedup(each, result, "steps") for each in result]
    assert times == pytest.approx([1, 4, 8])


def test_who_never_gets_there_has_no_speedup():
    worse = [
        with_excess(row, row.quality.excess * 100) if row.trial.workers == 16 else row
        for row in scaling_rows()
    ]
    result = scaling.scaling_curves(worse)
    assert scaling.speedup(result[-1], result, "steps") is None


def test_repeats_lie_on_the_curve_of_their_workers():
    both = scaling_rows() + scaling_rows(repeat=1)
    assert [len(each.rows) for each in scaling.scaling_curves(both)] == [6, 6, 6]


@pytest.mark.parametrize("workers", [(4,), (1, 4, 16)])
def test_it_takes_several_numbers_of_workers_and_of_gradients(workers):
    few = [
        row
        for row in scaling_rows(workers=workers)
        if row.times.gradients == GRADIENTS[0]
    ]
    assert scaling.scaling_curves(few) == []
    assert bool(scaling.scaling_curves(scaling_rows(workers=workers))) == (
        len(workers) > 1
    )


def test_what_else_a_study_varies_makes_curves_of_their_own():
    other = [
        replace(row, trial=replace(row.trial, factors=batch_of_64(row)))
        for row in scaling_rows()
    ]
    names = {each.algorithm for each in scaling.scaling_curves(scaling_rows() + other)}
    assert names == {"allreduce, batch 32", "allreduce, batch 64"}


@pytest.fixture(scope="module")
def scaling_report(tmp_path_factory):
    folder = tmp_path_factory.mktemp("results") / "speedup"
    for n in WORKERS:
        for gradients in GRADIENTS:
            synthetic.save(scaling_trace(n, gradients // n), folder)
            if n > 1:
                synthetic.save(
                    scaling_trace(n, gradients // n, "adpsgd", power=-0.25), folder
                )
    return folder, report.write_report(folder)


@pytest.mark.slow
def test_the_report_has_table_and_figure(scaling_report):
    folder, result = scaling_report
    names = {path.relative_to(folder).as_posix() for path in result.files}
    assert "figures/speedup-scaling.png" in names
    for text in (
        result.terminal(columns=200),
        (folder / "report.md").read_text(),
        (folder / "report.html").read_text(),
    ):
        assert scaling_table.TITLE in text
    table = scaling_table.build_table(result.studies[0])
    cells = [(row[0], row[1], row[3], row[7], row[8]) for row in table.cells]
    assert cells[:4] == [
        ("allreduce", "1", "-0.500", "1.00", "1.00"),
        ("allreduce", "4", "-0.500", "4.00", "4.00"),
        ("allreduce", "16", "-0.500", "16.0", "16.0"),
        ("allreduce", "all", "-0.500", "", ""),
    ]
    assert [row[3] for row in cells[4:]] == [MISSING] * 2 + [""]


def test_the_figure_has_a_line_per_number_of_workers_and_one_guide():
    every = scaling.scaling_curves(scaling_rows() + scaling_rows("adpsgd", power=-0.25))
    figure: Any = scaling_figure.plot_scaling(every)
    assert len(figure.axes) == 2 * 3
    for axes in (figure.axes[0], figure.axes[1]):
        *drawn, guide = axes.lines
        assert [list(each.get_xdata()) for each in drawn] == [
            list(GRADIENTS) for _ in WORKERS
        ]
        low, high = np.log(guide.get_xdata()), np.log(guide.get_ydata())
        assert (high[1] - high[0]) / (low[1] - low[0]) == pytest.approx(-0.5)


def test_a_study_that_varies_no_workers_has_neither(tmp_path):
    folder = tmp_path / "one"
    for gradients in GRADIENTS:
        synthetic.save(scaling_trace(4, gradients // 4), folder)
    result = report.write_report(folder)
    assert scaling_table.TITLE not in result.terminal()
    assert not [path for path in result.files if path.name.endswith("-scaling.png")]


def test_a_study_of_unknown_optimum_has_neither():
    assert scaling.scaling_curves(scaling_rows(optimum=None)) == []

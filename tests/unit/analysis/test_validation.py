"""Simulated against measured results: matching, errors, table and figure.

The simulated toy run takes 10 % longer than the measured one, and the staleness of
every third gradient is higher by one.
"""

import csv

import msgspec
import numpy as np
import pytest

from dsgd_bench import report
from dsgd_bench.analysis import simulator_validation
from dsgd_bench.report.figures import simulator_validation as validation_figure
from dsgd_bench.report.tables import simulator_validation as validation_table
from dsgd_bench.report.tables import supplementary
from dsgd_bench.report.tables.numbers import MISSING
from dsgd_bench.spec.trial import ComputeSpec
from tests.support import synthetic
from tests.support.validation_runs import measured_trace, simulation_of

pytestmark = pytest.mark.usefixtures("few_figures")

KINDS = ("allreduce", "adpsgd")
FACTORS = (1.0, 10.0)


@pytest.fixture(scope="module")
def validation_study(tmp_path_factory):
    home = tmp_path_factory.mktemp("results") / "toy"
    for kind in KINDS:
        for factor in FACTORS:
            for repeat in (0, 1):
                measured = measured_trace(kind, factor, repeat)
                synthetic.save(measured, home)
            synthetic.save(simulation_of(measured), home)
    synthetic.save(measured_trace("sgp"), home)  # was never simulated
    return home


def pairs_of(*folders):
    return validation_table.validation_pairs(report.read_report(*folders).studies)


@pytest.mark.slow
def test_points_are_compared_with_their_own_simulation(validation_study):
    result = pairs_of(validation_study)
    assert [
        (p.measured.algorithm, p.measured.group.first.trial.slow_factor) for p in result
    ] == [(kind, factor) for factor in FACTORS for kind in KINDS]
    for pair in result:
        assert pair.measured.algorithm == pair.simulated.algorithm
        assert pair.measured.group.first.fabric == "mpi"
        assert pair.simulated.group.first.fabric == "virtual"
        assert pair.error == pytest.approx(0.1)
        assert len(pair.measured.group.rows) == 2  # repeats of one configuration


def test_the_distance_of_staleness_is_the_share_that_moved(validation_study):
    same, stale = pairs_of(validation_study)[:2]
    assert same.distance is None  # AllReduce-SGD has none
    values, measured, simulated = simulator_validation.staleness_cdfs(
        stale.measured.group, stale.simulated.group
    )
    np.testing.assert_array_equal(values, [3, 4])  # n - 1 = 3 without slowdown
    np.testing.assert_allclose(measured, [1.0, 1.0])
    np.testing.assert_allclose(simulated, [2 / 3, 1.0], atol=0.01)
    assert stale.distance == pytest.approx(1 / 3, abs=0.01)


def test_studies_of_other_folders_are_not_compared(tmp_path):
    measured = measured_trace("adpsgd")
    synthetic.save(measured, tmp_path / "one" / "toy")
    synthetic.save(simulation_of(measured), tmp_path / "other" / "toy")
    assert pairs_of(tmp_path / "one" / "toy", tmp_path / "other" / "toy") == []


def test_other_settings_are_not_compared(tmp_path):
    measured = measured_trace("adpsgd")
    synthetic.save(measured, tmp_path / "toy")
    slower = ComputeSpec(mode="emulated", seconds=2 * synthetic.COMPUTE_SECONDS)
    synthetic.save(simulation_of(measured, compute=slower), tmp_path / "toy")
    assert pairs_of(tmp_path / "toy") == []


def test_gradient_times_of_a_real_run_make_a_pair_with_it(tmp_path):
    measured = measured_trace("adpsgd")
    synthetic.save(measured, tmp_path / "toy")
    resampled = ComputeSpec(mode="resampled", trace="results/toy/1/trace.h5")
    synthetic.save(simulation_of(measured, compute=resampled), tmp_path / "toy")
    [pair] = pairs_of(tmp_path / "toy")
    assert pair.error == pytest.approx(0.1)


def test_gradient_times_of_a_run_among_several_make_no_pair(tmp_path):
    for seconds in (synthetic.COMPUTE_SECONDS, 2 * synthetic.COMPUTE_SECONDS):
        measured = measured_trace("adpsgd")
        compute = ComputeSpec(mode="emulated", seconds=seconds)
        measured.trial = msgspec.structs.replace(measured.trial, compute=compute)
        synthetic.save(measured, tmp_path / "toy")
    resampled = ComputeSpec(mode="resampled", trace="results/toy/1/trace.h5")
    synthetic.save(simulation_of(measured, compute=resampled), tmp_path / "toy")
    assert pairs_of(tmp_path / "toy") == []


def test_every_network_is_compared_and_named(tmp_path):
    measured = measured_trace("adpsgd")
    synthetic.save(measured, tmp_path / "toy")
    for network in ("ethernet-10", "ethernet-100"):
        synthetic.save(simulation_of(measured, network), tmp_path / "toy")
    assert [pair.case for pair in pairs_of(tmp_path / "toy")] == [
        "ethernet-10",
        "ethernet-100",
    ]


def test_errors_are_those_of_all_points(validation_study):
    result = pairs_of(validation_study)
    off = simulator_validation.summarize_errors(result)
    assert (off.median, off.worst) == pytest.approx((0.1, 0.1))
    assert off.count == len(result)
    assert simulator_validation.summarize_errors([]) is None


@pytest.mark.slow
def test_the_report_has_table_figure_and_csv(validation_study, tmp_path):
    written = report.write_report(validation_study, out=tmp_path)
    [section] = supplementary.sections(written.studies)
    assert section.title == validation_table.TITLE
    assert "median 10.0 %, worst 10.0 %" in section.notes[0]
    heads = [column.name for column in section.table.columns]
    for row in section.table.cells:
        assert row[heads.index("error")] == "+10.0"
        assert (row[heads.index("KS distance")] == MISSING) == (row[0] == "allreduce")
    for file in ("report.md", "report.html"):
        assert validation_table.TITLE in (tmp_path / file).read_text()
    assert validation_table.TITLE in written.terminal(columns=200)
    assert "validation.png" in {path.name for path in written.files}
    with (tmp_path / "validation.csv").open() as file:
        rows = list(csv.DictReader(file))
    assert [float(row["error [1]"]) for row in rows] == pytest.approx([0.1] * 4)
    assert rows[0]["staleness_distance [1]"] == ""


def test_only_where_gradient_times_vary_is_staleness_taken_at_its_word(tmp_path):
    even = ComputeSpec("emulated", synthetic.COMPUTE_SECONDS)
    uneven = ComputeSpec("emulated", synthetic.COMPUTE_SECONDS, "lognormal", 0.2)
    for name, spec in (("steady", even), ("varied", uneven)):
        measured = measured_trace("adpsgd")
        measured.trial = msgspec.structs.replace(measured.trial, compute=spec)
        synthetic.save(measured, tmp_path / name)
        synthetic.save(simulation_of(measured), tmp_path / name)
        notes = validation_table.notes(report.read_report(tmp_path / name).studies)
        assert (validation_table.CONSTANT_TIME_NOTE in notes) == (spec == even)


def test_the_figure_has_every_error_and_both_sides_of_staleness(validation_study):
    result = pairs_of(validation_study)
    drawn = validation_figure.plot_validation(result)
    errors, stale = drawn.axes
    dots = [line for line in errors.lines if line.get_linestyle() == "None"]
    heights = [float(np.asarray(dot.get_ydata())[0]) for dot in dots]
    assert heights == pytest.approx([10.0] * len(result))
    assert "adpsgd, 4 ranks" in stale.get_title()
    assert len(stale.lines) == 2 * len(FACTORS)


def test_a_study_that_was_only_measured_or_only_simulated_has_no_such_table(tmp_path):
    measured = measured_trace("adpsgd")
    synthetic.save(measured, tmp_path / "one" / "toy")
    synthetic.save(simulation_of(measured), tmp_path / "other" / "toy")
    for name in ("one", "other"):
        written = report.write_report(tmp_path / name / "toy")
        assert not list(supplementary.sections(written.studies))
        assert "validation.csv" not in {path.name for path in written.files}

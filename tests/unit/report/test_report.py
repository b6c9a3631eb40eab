import csv
import io
import json
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import matplotlib.image
import pytest
from matplotlib.figure import Figure

from dsgd_bench import report
from dsgd_bench.analysis.stats.medians import Estimate
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import TraceError
from dsgd_bench.report import provenance
from dsgd_bench.report.figures import drawing, style
from dsgd_bench.report.tables import numbers
from dsgd_bench.report.tables.numbers import DASH, TIMES
from dsgd_bench.report.warnings import CHECKS
from tests.support import synthetic

KINDS, FACTORS, REPEATS = ("allreduce", "adpsgd"), (1.0, 10.0), 2


def save_study(folder, *, repeats=REPEATS, kinds=KINDS, **settings):
    """Write a study; each repeat is one percent slower than the one before."""
    for kind in kinds:
        for factor in FACTORS:
            for repeat in range(repeats):
                of = synthetic.trial(kind, factor=factor, repeat=repeat, **settings)
                toy = synthetic.run(of, noise=0.01 * repeat, moments=60)
                synthetic.save(toy, folder)
    return folder


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    folder = save_study(tmp_path_factory.mktemp("results") / "smoke")
    return folder, report.write_report(folder)


@pytest.fixture
def study(tmp_path):
    """Return a small study that a test may damage."""
    return save_study(tmp_path / "results" / "smoke", repeats=1)


def trial_folder_of(study, **settings):
    """Return the folder of one trial of the study."""
    return study / trial_id(synthetic.trial(**settings))


def warning_kinds(result):
    return {warning.kind for each in result.studies for warning in each.warnings}


def warning_text(result):
    return " ".join(c.text for each in result.studies for c in each.warnings)


@pytest.mark.slow
def test_every_file_of_the_report_is_written(written):
    folder, result = written
    names = {path.relative_to(folder).as_posix() for path in result.files}
    assert names == {
        "report.md",
        "summary.csv",
        "summary.json",
        "report.html",
        *(
            f"figures/smoke-{kind}.{ending}"
            for kind in ("loss", "slowdown", "time")
            for ending in ("png", "csv")
        ),
    }
    assert all(path.stat().st_size > 300 for path in result.files)


def test_figures_are_pictures_with_something_on_them(written):
    for path in written[1].files:
        if path.suffix == ".png":
            pixels = matplotlib.image.imread(path)[..., :3]
            assert min(pixels.shape[:2]) > 300
            assert (pixels < 0.9).any(axis=2).mean() > 0.01


def test_csv_and_json_give_back_the_medians(written):
    folder, result = written
    lines = result.studies[0].configs
    with (folder / "summary.csv").open() as file:
        records = list(csv.DictReader(file))
    content = json.loads((folder / "summary.json").read_text())
    points = content["studies"][0]["points"]
    assert len(records) == len(points) == len(lines) == 4
    for line, record, point in zip(lines, records, points, strict=True):
        epoch = line.group.time_per_epoch.value
        assert float(record["time_per_epoch [s]"]) == epoch
        assert point["time_per_epoch_s"]["value"] == epoch
        assert len(point["each"]) == REPEATS
        target = line.group.time_to_target
        assert point["time_to_target_s"] == (target and vars(target))
        assert record["time_to_target [s]"] == (str(target.value) if target else "")
        losses = line.group.values(lambda row: row.quality.loss)
        assert float(record["loss_low [1]"]) == min(losses)
        more = line.accuracy_difference
        assert record["more_accurate [1]"] == (str(more.value) if more else "")


def test_the_table_ends_with_the_command_that_made_it(written):
    folder, result = written
    command = f"dsgd-bench report {folder}"
    assert result.terminal().splitlines()[-1] == command
    assert (folder / "report.md").read_text().rstrip().endswith(command)


def test_there_is_one_table_with_a_unit_in_every_header(written):
    table = written[1].studies[0].results
    assert len(table.cells) == len(KINDS) * len(FACTORS)
    assert all(column.unit or column.left for column in table.columns)
    shown = written[1].terminal(columns=250).splitlines()
    first = next(line for line in shown if line.startswith("adpsgd "))
    assert first.split()[2] == "2/2"


@pytest.mark.parametrize("columns", [60, 80, 120, 250])
def test_a_narrow_terminal_folds_the_table_and_loses_nothing(written, columns):
    result = written[1]
    text = result.terminal(columns=columns)
    table = result.studies[0].results
    body = text.split("\nstaleness")[0].splitlines()[1:]
    assert max(map(len, body)) <= columns
    assert all(column.name in text for column in table.columns)


def test_runs_that_did_not_reach_the_target_are_counted_not_dropped(tmp_path):
    folder = save_study(tmp_path / "far", kinds=("adpsgd",), target=1e-9)
    result = report.read_report(folder)
    table = result.terminal(columns=250)
    assert "0/2" in table
    assert "not reached" in table
    assert "unreached" in warning_kinds(result)


def test_a_warning_says_that_a_miss_counts_as_infinite(tmp_path):
    folder = tmp_path / "some"
    for repeat, target in enumerate((0.5, 0.5, 0.5)):
        of = synthetic.trial(repeat=repeat, target=target)
        toy = synthetic.run(of)
        if repeat == 2:
            toy.arrays["loss_of_mean"] += 1.0
            toy.status = "exhausted"
        synthetic.save(toy, folder)
    result = report.read_report(folder)
    assert "2/3" in result.terminal()
    assert "a miss counts as infinite" in warning_text(result)


def test_a_crashed_trial_is_shown_as_crashed(study):
    folder = trial_folder_of(study, kind="adpsgd", factor=10.0)
    (folder / "READY").unlink()
    (folder / "trace.h5").unlink()
    (folder / "ERROR").write_text("rank 3 was killed by signal 9.")
    result = report.read_report(study)
    assert "0/1, 1 crashed" in result.terminal(columns=250)
    assert "rank 3 was killed by signal 9" in warning_text(result)


def test_a_crashed_trial_with_a_trace_is_shown_as_crashed_too(study):
    folder = trial_folder_of(study, kind="adpsgd", factor=10.0)
    (folder / "READY").rename(folder / "ERROR")
    assert "0/1, 1 crashed" in report.read_report(study).terminal(columns=250)


@pytest.mark.parametrize("length", [0, 100, 5000])
def test_a_truncated_trace_is_named_and_counted_as_failed(study, length):
    path = trial_folder_of(study, kind="adpsgd", factor=10.0) / "trace.h5"
    path.write_bytes(path.read_bytes()[:length])
    result = report.read_report(study)
    assert str(path) in warning_text(result)
    assert "0/1, 1 unreadable" in result.terminal(columns=250)


def test_a_missing_trace_is_named(study):
    path = trial_folder_of(study, kind="adpsgd", factor=10.0) / "trace.h5"
    path.unlink()
    assert str(path) in warning_text(report.read_report(study))


def test_a_trial_that_is_still_running_is_counted_aside(study):
    (trial_folder_of(study, kind="adpsgd", factor=10.0) / "READY").unlink()
    result = report.read_report(study)
    assert "1 trial is neither finished nor failed" in warning_text(result)
    assert len(result.studies[0].configs) == 3


@pytest.mark.parametrize("make", [Path.mkdir, lambda path: None])
def test_a_folder_without_trials_is_refused_in_one_sentence(tmp_path, make):
    folder = tmp_path / "empty"
    make(folder)
    with pytest.raises(TraceError, match=str(folder)) as refused:
        report.write_report(folder)
    assert "\n" not in str(refused.value)


def test_a_folder_of_many_studies_gives_one_table_each(tmp_path):
    save_study(tmp_path / "b", repeats=1)
    save_study(tmp_path / "a", repeats=1)
    assert [each.name for each in report.read_report(tmp_path).studies] == ["a", "b"]


def test_a_report_that_cannot_be_written_says_where(study, tmp_path):
    blocked = tmp_path / "a file"
    blocked.write_text("")
    with pytest.raises(TraceError, match="a file"):
        report.write_report(study, out=blocked)


@pytest.mark.slow
def test_the_report_can_be_written_elsewhere(study, tmp_path):
    out = tmp_path / "elsewhere"
    result = report.write_report(study, out=out)
    assert all(path.is_relative_to(out) for path in result.files)
    assert not (study / "report.md").exists()


def test_the_page_needs_no_other_file_and_hides_no_warning(written):
    folder, result = written
    text = (folder / "report.html").read_text()
    assert "http://" not in text.replace("http://www.w3.org", "")
    assert "src=" in text
    assert text.count(' src="data:image/svg+xml;base64,') == 3
    for warning in result.studies[0].warnings:
        assert warning.text.split("'")[0][:60] in text


def test_a_drawing_exchanges_paper_and_ink_on_dark_pages():
    text = io.StringIO()
    with style.figure_style():
        Figure().savefig(text, format="svg")
    drawn = style.add_dark_mode(text.getvalue())
    assert f"fill: {style.BACKGROUND}" in text.getvalue()
    _, _, css = drawn.partition("@media (prefers-color-scheme:dark)")
    assert css.startswith(f'{{[style*="fill: {style.BACKGROUND}"]')


def test_results_of_two_libraries_in_one_table_are_called_out(study):
    folder = trial_folder_of(study, kind="adpsgd", factor=10.0)
    shutil.rmtree(folder)
    toy = synthetic.run(synthetic.trial("adpsgd", factor=10.0))
    toy.provenance = {**synthetic.PROVENANCE, "mpi": {"library": "Open MPI 5.0.11"}}
    synthetic.save(toy, study)
    result = report.read_report(study)
    assert "mpi.library: MPICH 5.0.2 and Open MPI 5.0.11" in warning_text(result)


def test_more_ranks_on_more_hosts_are_not_called_a_mixture(tmp_path):
    for ranks in (2, 4):
        toy = synthetic.run(synthetic.trial(ranks=ranks))
        hosts = [f"node{rank // 2}" for rank in range(ranks)]
        toy.provenance = {**synthetic.PROVENANCE, "hosts": hosts}
        synthetic.save(toy, tmp_path / "scaling")
    result = report.read_report(tmp_path / "scaling")
    assert "mixed-provenance" not in warning_kinds(result)
    assert [line.case for line in result.studies[0].configs] == ["2 ranks", "4 ranks"]
    assert result.studies[0].provenance["hosts"] == "node0 | node0, node1"


@pytest.mark.parametrize("verdict", ["with-thread", "waits"])
def test_a_library_without_passive_progress_is_called_out(study, verdict):
    folder = trial_folder_of(study, kind="adpsgd", factor=10.0)
    shutil.rmtree(folder)
    toy = synthetic.run(synthetic.trial("adpsgd", factor=10.0))
    operations = {"put": {"verdict": "passive"}, "get": {"verdict": verdict}}
    toy.progress = {"thread": True, "pairs": {"same_node": {"operations": operations}}}
    synthetic.save(toy, study)
    result = report.read_report(study)
    assert "In 1 of 2 asynchronous runs" in warning_text(result)
    assert f"verdict: {verdict}" in warning_text(result)


def test_oversubscribed_cores_and_divergence_are_called_out(tmp_path):
    toy = synthetic.run(synthetic.trial())
    toy.status = "diverged"
    toy.provenance = {**synthetic.PROVENANCE, "oversubscribed": True}
    synthetic.save(toy, tmp_path / "hot")
    result = report.read_report(tmp_path / "hot")
    assert {"oversubscribed", "diverged", "few-repeats"} <= warning_kinds(result)


def test_a_run_that_was_stopped_and_went_on_is_called_out(tmp_path):
    toy = synthetic.run(synthetic.trial())
    toy.interruptions = [{"seconds": 3.0, "host": "node1"}] * 2
    synthetic.save(toy, tmp_path / "resumed")
    result = report.read_report(tmp_path / "resumed")
    assert "interrupted" in warning_kinds(result)
    assert "up to 2 times" in warning_text(result)


def test_copies_that_are_far_apart_are_called_out(tmp_path):
    synthetic.save(synthetic.run(synthetic.trial(), moments=4), tmp_path / "coarse")
    assert "coarse-copies" in warning_kinds(report.read_report(tmp_path / "coarse"))


@pytest.mark.parametrize(("error", "doubt"), [(0.0, False), (0.05, False), (0.2, True)])
def test_a_target_that_a_sample_cannot_decide_is_called_out(tmp_path, error, doubt):
    toy = synthetic.run(synthetic.trial())
    nearest = toy["loss_of_mean"].min() - toy.trial.measure.target_loss
    toy.arrays["loss_error"][:] = error
    toy.arrays["loss_of_mean"] += 0.15 - nearest  # 0.15 above the target
    toy.status = "exhausted"
    synthetic.save(toy, tmp_path / "near")
    result = report.read_report(tmp_path / "near")
    assert ("doubtful-target" in warning_kinds(result)) == doubt
    assert "mixed-evaluation" not in warning_kinds(result)


def test_exact_losses_beside_those_of_a_sample_are_called_out(tmp_path):
    for repeat in range(2):
        toy = synthetic.run(synthetic.trial(repeat=repeat))
        toy.arrays["loss_error"][:] = 0.01 * repeat
        synthetic.save(toy, tmp_path / "mixed")
    result = report.read_report(tmp_path / "mixed")
    assert "1 of 2 runs were evaluated on a sample" in warning_text(result)
    loss = numbers.format_number(float(toy["loss_of_mean"][-1]))
    assert f"{loss} ± 0.01" in str(result.studies[0].work)


def test_six_fine_runs_of_every_point_need_no_warning(tmp_path):
    folder = tmp_path / "fine"
    for repeat in range(6):
        toy = synthetic.run(synthetic.trial(repeat=repeat), moments=200)
        synthetic.save(toy, folder)
    result = report.read_report(folder)
    assert warning_kinds(result) == set()
    assert "95 % confidence interval" in result.terminal()


def test_provenance_that_changes_with_every_run_is_not_compared():
    bare = {"bare_traffic": {"form": "ring", "seconds": [0.1, 0.2]}}
    facts = provenance.flatten_provenance(synthetic.PROVENANCE | bare)
    assert facts["software.packages.numpy"] == "2.4.0"
    assert "time_utc" not in facts
    assert not any("bare_traffic" in name for name in facts)
    assert next(iter(CHECKS)) == "crashed"


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (None, DASH),
        (0.0, "0"),
        (0.04123, "0.0412"),
        (4.2, "4.20"),
        (99.96, "100"),
        (1204.4, "1204"),
        (3.1e-5, "3.1e-05"),
    ],
)
def test_numbers_are_shown_with_three_digits(value, text):
    assert numbers.format_number(value) == text


def test_a_ratio_of_times_is_told_as_faster_or_slower_with_its_bounds():
    half = Estimate(0.5, 0.4, 0.625, 10, 0.95)
    assert numbers.format_speedup(half) == f"2.00 {TIMES} faster [1.60, 2.50]"
    assert (
        numbers.format_speedup(half, significant=False)
        == f"2.00 {TIMES} faster? [1.60, 2.50]"
    )
    assert numbers.format_speedup(Estimate(3.0, 2.5, 4.0, 3, None)) == (
        f"3.00 {TIMES} slower (2.50{DASH}4.00)"
    )
    assert (
        numbers.format_speedup(Estimate(2.0, 2.0, 2.0, 1, None))
        == f"2.00 {TIMES} slower"
    )
    assert (
        numbers.format_speedup(Estimate(1.0, 0.9, 1.1, 10, 0.95))
        == "equal [0.900, 1.10]"
    )


def test_the_analysis_loads_neither_hdf5_nor_mpi_nor_a_drawing_library():
    code = (
        "import sys; import dsgd_bench.analysis.comparison;"
        "print([m for m in ('h5py', 'mpi4py', 'matplotlib') if m in sys.modules])"
    )
    command = [sys.executable, "-c", code]
    shown = subprocess.run(command, capture_output=True, text=True, check=True)
    assert shown.stdout.strip() == "[]"


@pytest.mark.parametrize("count", [1, 5, 12])
@pytest.mark.slow
def test_the_names_above_a_figure_fit_it(count):
    figure = Figure(figsize=(4.0, 3.0), layout="constrained")
    axes = figure.subplots()
    names = [f"an algorithm with settings, {number}" for number in range(count)]
    drawing.add_legend(figure, [axes.plot([0, 1], label=name)[0] for name in names])
    (legend,) = figure.legends
    assert [text.get_text() for text in legend.get_texts()] == names
    assert legend.get_window_extent().width <= figure.bbox.width


def test_transport_note_does_not_require_a_reason(study):
    (analyzed,) = report.read_report(study).studies
    provenance: Any = analyzed.rows[0].provenance
    provenance["transport"] = "mpi"
    assert analyzed.notes[-1].endswith("reason not recorded.")

"""Drawing all figures of a report, with their data files."""

import csv

import pytest

from dsgd_bench.report.figures import registry, style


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
def test_loss_csv_contains_every_run(studies, rows):
    result = [(float(row["time [s]"]), float(row["loss [1]"])) for row in rows("loss")]
    curves = [run.quality.curve for run in studies[0].rows]
    assert result == [point for curve in curves for point in curve]


def test_every_figure_has_a_csv_with_named_columns(studies):
    planned = [*registry.plan_figures(studies, registry.Path())]
    assert {plan.kind for plan in planned} == {
        *("why", "ranks", "overview", "convergence", "straggler", "staleness"),
        *("loss", "time", "blocked"),
    }
    for plan in planned:
        records = [*plan.records()]
        assert len({tuple(record) for record in records}) == 1


@pytest.mark.slow
def test_writes_additional_formats_without_latex(studies, tmp_path, monkeypatch):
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


@pytest.mark.slow
def test_an_algorithm_has_one_color_in_all_figures(studies, monkeypatch):
    """This holds even if a figure lists the algorithms in another order."""
    assign, assigned = style.assign_styles, []

    def reversed_order(labels):
        assigned.append(assign(labels[:: (-1) ** len(assigned)]))
        return assigned[-1]

    monkeypatch.setattr(style, "assign_styles", reversed_order)
    for plan in registry.plan_figures(studies, registry.Path()):
        plan.draw()
    shared, *by_figure = assigned
    assert shared["allreduce"].color == style.SERIES_COLORS[0]
    assert len(by_figure) >= 2
    assert all(styles.items() <= shared.items() for styles in by_figure)


def test_a_core_algorithm_has_one_color_in_all_studies():
    rows = style.assign_styles(["allreduce", "adpsgd", "dasgd", "sgp", "odsgd"])
    labels = ["sgp_mine", "osgp", "sgp, tau 2", "AD-PSGD", *map(str, range(20))]
    other = style.assign_styles(labels)
    assert len(set(other.values())) == len(labels)
    assert other["osgp"].color == other["sgp, tau 2"].color == rows["sgp"].color
    assert other["AD-PSGD"] == rows["adpsgd"]
    assert len({x.color for x in (*rows.values(), other["sgp_mine"])}) == 6

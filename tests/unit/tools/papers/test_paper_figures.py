"""The points, lines and legends of the papers' figures."""

import csv
from itertools import combinations

import numpy as np
import pytest

from dsgd_bench.analysis.claims.catalog import read_catalog
from dsgd_bench.analysis.claims.observations import Observation
from dsgd_bench.report.figures import style
from dsgd_bench.tools.papers import figures, tables
from dsgd_bench.tools.papers.points import list_points, parse_point
from tests.support.paths import ROOT

PAPERS = read_catalog().papers


def parse_points(text):
    return [parse_point(row) for row in csv.DictReader(text.splitlines())]


def published_panels(key):
    """Return the panels of the manual's figure, each with its axes."""
    points = parse_points((ROOT / "results/reference/papers-points.csv").read_text())
    figure = figures.draw_points(PAPERS[key], points)
    return zip(PAPERS[key].panels, figure.axes, strict=True)


@pytest.mark.parametrize("key", PAPERS)
def test_lines_have_their_algorithms_color_and_differ_from_each_other(key):
    for panel, axes in published_panels(key):
        drawn = {line.get_label().split(":")[0]: line for line in axes.lines}
        looks = set()
        for name, changes in panel.lines.items():
            kind, color = (panel.of | changes)["algorithm"], drawn[name].get_color()
            if style.CORE_LABEL.match(kind):
                assert color == style.assign_styles([kind])[kind].color
            else:
                assert color in style.OTHER_COLORS
            looks.add((color, drawn[name].get_linestyle(), drawn[name].get_marker()))
        assert len(looks) == len(panel.lines)


@pytest.mark.parametrize("key", PAPERS)
def test_every_line_has_stored_points_and_none_is_hidden(key):
    for panel, axes in published_panels(key):
        axes.autoscale_view()
        to_fractions = axes.transData + axes.transAxes.inverted()
        lines = [
            line for line in axes.lines if line.get_label().split(":")[0] in panel.lines
        ]
        assert len(lines) == len(panel.lines)
        assert all(len(line.get_xdata()) for line in lines), panel.title
        for lower, upper in combinations(lines, 2):
            own = to_fractions.transform(lower.get_xydata())
            other = to_fractions.transform(upper.get_xydata())
            distances = np.linalg.norm(own[:, None] - other, axis=2).min(axis=1)
            if distances.min() < 0.01:
                assert lower.get_linewidth() > 2 * upper.get_linewidth(), panel.title
                assert lower.get_markersize() > 2 * upper.get_markersize()


def test_unchecked_values_of_a_paper_say_so_in_the_legend():
    labeled = 0
    for key, paper in PAPERS.items():
        unchecked = {c.of["study"] for c in paper.claims if "unchecked" in c.unjudged}
        for panel, axes in published_panels(key) if unchecked else ():
            if panel.published and panel.of["study"] in unchecked:
                assert "not checked" in " ".join(axes.get_legend_handles_labels()[1])
                labeled += 1
    assert labeled


def test_adpsgd_has_its_loss_against_steps_and_time_also_in_the_table_of_points():
    labels = {"study": "papers-adpsgd-straggler", "workers": 16, "straggler": 100}
    run = Observation(
        labels | {"algorithm": "adpsgd-bipartite"},
        accuracy={0: 80.0, 1: 90.0},
        steps=8,
        losses=(2.0, 1.0),
        loss_seconds=(0.5, 30.0),
    )
    points = list_points(PAPERS["adpsgd"], [run])
    assert [(point.x, point.y, point.accuracy) for point in points] == [
        (2, 2, None),
        (6, 1, 85),
        (0.5, 2, None),
        (30, 1, 85),
    ]
    assert parse_points(tables.points_csv(points)) == points


def test_a_speedup_is_over_allreduce_on_the_same_network():
    def observe(algorithm, network, seconds, accuracy):
        labels = {"study": "papers-adpsgd-shared", "workers": 128}
        labels |= {"algorithm": algorithm, "network": network}
        return Observation(labels, {0: seconds}, accuracy)

    runs = [
        observe("allreduce", "a tenth congested", 6.0, {}),
        observe("allreduce", "one node congested", 10.0, {0: 88.0}),
        observe("adpsgd-bipartite", "a tenth congested", 2.0, {0: 86.0}),
    ]
    (point,) = list_points(PAPERS["adpsgd"], runs)
    assert (point.x, point.y) == pytest.approx((3, -2))

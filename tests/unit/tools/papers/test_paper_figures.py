"""The colors and line styles in the papers' figures."""

import pytest

from dsgd_bench.analysis.claims.catalog import read_catalog
from dsgd_bench.analysis.claims.observations import Observation, with_changes
from dsgd_bench.report.figures import style
from dsgd_bench.tools.papers import figures


@pytest.mark.parametrize("key", read_catalog().papers)
def test_lines_have_their_algorithms_color_and_differ_from_each_other(key):
    paper = read_catalog().papers[key]
    runs = [
        Observation(with_changes(panel.of, changes), losses=(2.0, 1.0), steps=2)
        for panel in paper.panels
        if panel.y == "loss"
        for changes in panel.lines.values()
    ]
    for panel, axes in zip(paper.panels, figures.draw(paper, runs).axes, strict=True):
        drawn = {line.get_label(): line for line in axes.lines}
        looks = set()
        for name, changes in panel.lines.items():
            kind, color = (panel.of | changes)["algorithm"], drawn[name].get_color()
            if style.CORE_LABEL.match(kind):
                assert color == style.assign_styles([kind])[kind].color
            else:
                assert color in style.OTHER_COLORS
            looks.add((color, drawn[name].get_linestyle()))
        assert len(looks) == len(panel.lines)

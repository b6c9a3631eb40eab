"""Figures that are drawn on demand."""

from unittest.mock import Mock

from matplotlib.figure import Figure

from dsgd_bench.api.figures import LazyFigure


def test_figure_is_drawn_once_and_only_when_needed(tmp_path):
    draw = Mock(return_value=Figure(figsize=(1, 1)))
    figure = LazyFigure(draw, "Loss over time.")
    assert "Loss over time." in repr(figure)
    draw.assert_not_called()
    figure.save(tmp_path / "loss.svg")
    assert figure._repr_png_().startswith(b"\x89PNG")
    assert "<svg" in (tmp_path / "loss.svg").read_text()
    draw.assert_called_once()

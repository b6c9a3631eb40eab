"""Figure colors and themes."""

import io

from matplotlib.figure import Figure

from dsgd_bench.report.figures import style


def test_dark_mode_replaces_the_background_color():
    text = io.StringIO()
    with style.figure_style():
        Figure().savefig(text, format="svg")
    drawn = style.add_dark_mode(text.getvalue())
    assert f"fill: {style.BACKGROUND}" in text.getvalue()
    _, _, css = drawn.partition("@media (prefers-color-scheme:dark)")
    assert css.startswith(f'{{[style*="fill: {style.BACKGROUND}"]')

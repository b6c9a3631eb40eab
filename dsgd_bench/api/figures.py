"""Access to individual report figures, for display in notebooks and for editing."""

import io
from collections import Counter
from collections.abc import Callable, Sequence
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dsgd_bench.errors import ConfigError
from dsgd_bench.report.figures import style
from dsgd_bench.report.study import StudyReport

if TYPE_CHECKING:
    from matplotlib.figure import Figure


class LazyFigure:
    """A lazily drawn figure that notebooks display inline.

    Parameters
    ----------
    draw : callable
        Function that draws and returns the matplotlib figure.
    caption : str
        One-sentence description of the figure.
    """

    def __init__(self, draw: Callable[[], "Figure"], caption: str) -> None:
        self._draw = draw
        self.caption = caption

    @cached_property
    def figure(self) -> "Figure":
        """The matplotlib figure, which can be modified before it is shown or saved."""
        with style.figure_style():
            figure = self._draw()
        # matplotlib chooses the type of the fonts when it saves, not when it draws.
        figure.savefig = partial(_save_with_fonts, figure)  # type: ignore[method-assign]
        return figure

    def save(self, path: str | Path, **options: object) -> None:
        """Save the figure as .png, .svg or .pdf; `options` is passed to ``savefig``."""
        with style.figure_style():
            self.figure.savefig(path, **options)  # type: ignore[arg-type]

    def _repr_png_(self) -> bytes:
        content = io.BytesIO()
        with style.figure_style():
            self.figure.savefig(content, format="png", dpi=NOTEBOOK_DPI)
        return content.getvalue()

    def __repr__(self) -> str:
        return f"<Figure: {self.caption}>"


NOTEBOOK_DPI = 90
"""Resolution of figures displayed in a notebook, in dots per inch."""


def _save_with_fonts(figure: "Figure", fname: Any, **options: Any) -> None:
    """Call ``savefig`` with the report's fonts, and the user's other ``rcParams``."""
    import matplotlib as mpl
    from matplotlib.backends.backend_pdf import PdfPages

    with style.figure_style():
        fonts = dict(mpl.rcParams.find_all(r"^font\.|^(pdf|ps|pgf)\..*font"))
    if isinstance(fname, PdfPages):
        fonts = {}  # the text must match the fonts that it embeds when it closes
    with mpl.rc_context(fonts):
        type(figure).savefig(figure, fname, **options)


def figure_factories(
    studies: Sequence[StudyReport],
) -> dict[str, Callable[[], LazyFigure]]:
    """Return a `LazyFigure` factory for each figure that the studies have data for.

    The key is the figure's kind, such as ``"loss"``, or its file name without the
    extension if there are several figures of that kind.

    Raises
    ------
    ConfigError
        If matplotlib is not installed.
    """
    try:
        from dsgd_bench.report.figures import registry
    except ImportError:
        raise ConfigError(
            "matplotlib is not installed: pip install matplotlib"
        ) from None
    plans = list(registry.plan_figures(studies, Path()))
    kinds = Counter(plan.kind for plan in plans)
    return {
        plan.kind if kinds[plan.kind] == 1 else plan.path.stem: partial(
            LazyFigure, plan.draw, plan.caption
        )
        for plan in plans
    }

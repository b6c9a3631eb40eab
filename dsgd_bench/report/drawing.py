"""From a figure to its files, and to the picture on the page."""

import io
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Generic, NamedTuple, TypeAlias, TypeVar

from matplotlib.axis import Axis
from matplotlib.figure import Figure
from matplotlib.ticker import FuncFormatter, LogLocator, NullLocator

from dsgd_bench.analysis.comparison import Line
from dsgd_bench.io import files
from dsgd_bench.io.escape import plain
from dsgd_bench.report import figure_file, looks
from dsgd_bench.report.records import Record, comma_separated


class Plan(NamedTuple):
    """A figure that can be drawn: its kind, its file, what draws it, its data.

    `opens` names the study whose part of the page begins with this figure, if any.
    Such a figure is also drawn by `draw_for_phone`, if it has one.
    """

    kind: str
    path: Path
    draw: Callable[[], Figure]
    records: Callable[[], Iterable[Record]]
    caption: str
    draw_for_phone: Callable[[], Figure] | None = None
    opens: str | None = None


Lines: TypeAlias = Sequence[Line]
"""What a figure shows: points of a study."""


Subject = TypeVar("Subject")


@dataclass(frozen=True)
class Kind(Generic[Subject]):
    """One kind of figure: every ``*_figure.py`` declares one, called ``FIGURE``.

    Attributes
    ----------
    name : str
        What its file is called, after the study's name.
    caption : str
        What it shows, in a sentence.
    draw : callable
        From its data to the figure.
    records : callable
        From its data to a table of them, from which it can be drawn again.
    data : callable
        From what it is about (all studies, one study, or the lines of one case) to its
        data.
    has_data : callable
        Whether there is anything to draw.
    draw_for_phone : callable, optional
        Like `draw`, in a layout that is readable on a narrow screen.
    """

    name: str
    caption: str
    draw: Callable[[Any], Figure]
    records: Callable[[Any], Iterable[Record]]
    data: Callable[[Subject], Any]
    has_data: Callable[[Any], bool] = bool
    draw_for_phone: Callable[[Any], Figure] | None = None

    def plan(
        self, about: Subject, folder: Path, stem: str = "", of: str = ""
    ) -> Iterator[Plan]:
        """Yield the figure if there is data for it.

        Parameters
        ----------
        about : Subject
            What it is about.
        folder : Path
            Where it goes.
        stem, of : str
            What it is about, as its file's name and its caption begin; nothing for all
            studies.
        """
        data = self.data(about)
        if self.has_data(data):
            path = folder / ("-".join(filter(None, (stem, self.name))) + ".png")
            caption = ": ".join(filter(None, (of, self.caption)))
            drawn, told = partial(self.draw, data), partial(self.records, data)
            phone = partial(self.draw_for_phone, data) if self.draw_for_phone else None
            yield Plan(self.name, path, drawn, told, caption, phone)


def lines_of(case: Lines) -> Lines:
    """Return the data of figures that show the lines of one case, all of them."""
    return case


@dataclass(frozen=True)
class Drawing:
    """One figure, drawn.

    Attributes
    ----------
    path : Path
        The PNG, for light paper.
    others : tuple of Path
        Its data as CSV, and the formats for papers that were asked for.
    caption : str
        What it shows, in a sentence.
    svg : str
        The same for the page, on light and on dark paper.
    phone_svg : str
        A variant of `svg` for narrow screens; empty if there is none.
    opens : str or None
        Name of the study whose part of the page begins with this figure.
    """

    path: Path
    others: tuple[Path, ...]
    caption: str
    svg: str
    phone_svg: str = ""
    opens: str | None = None


def draw(plan: Plan, formats: Sequence[str] = ()) -> Drawing:
    """Draw into a PNG, and as SVG for the page; write its data beside it.

    Parameters
    ----------
    plan : Plan
    formats : sequence of str
        What else to write it as, such as ``"pdf"``.

    Raises
    ------
    OSError
        If a file cannot be written.
    """
    others = [plan.path.with_suffix(f".{each}") for each in formats]
    with looks.paper():
        figure = plan.draw()
        figure_file.save(figure, plan.path)
        # Nothing has moved since: laying out again would take as long as drawing.
        figure.set_layout_engine("none")
        svg, phone_svg = _page_svg(figure), ""
        for each in others:
            figure_file.save(figure, each)
        if plan.opens is not None and plan.draw_for_phone:
            phone_svg = _page_svg(plan.draw_for_phone())
    data = plan.path.with_suffix(".csv")
    files.write_text(data, comma_separated(plan.records()))
    return Drawing(plan.path, (data, *others), plan.caption, svg, phone_svg, plan.opens)


def _page_svg(figure: Figure) -> str:
    """Return a figure as SVG that adapts to light and dark pages."""
    text = io.StringIO()
    figure.savefig(text, format="svg", metadata=figure_file.UNDATED[".svg"])
    # Labels are repeated in comments, where a control character would be invalid XML.
    return looks.for_both_papers("\n".join(map(plain, text.getvalue().split("\n"))))


def legend(figure: Figure, handles: Sequence[Any], names: Sequence[str] = ()) -> None:
    """Name what is drawn above all panels, in as many columns as there is room for.

    Parameters
    ----------
    figure : Figure
        Of its final width, and as high as it is with a single row of names. It grows by
        all other rows, so that panels keep their height.
    handles : sequence of artists
        One of each look.
    names : sequence of str, optional
        What they are called; by default their own labels.
    """
    called = names or [handle.get_label() for handle in handles]
    for columns in range(len(handles), 0, -1):
        made = figure.legend(handles, called, loc="outside upper left", ncols=columns)
        size = made.get_window_extent()
        if columns == 1 or size.width <= figure.bbox.width:
            break
        made.remove()
    rows = -(-len(handles) // columns)
    more = size.height * (rows - 1) / rows / figure.dpi
    figure.set_figheight(figure.get_figheight() + more)


def plain_log(axis: Axis) -> None:
    """Label a log axis with plain numbers: 0.2, 0.5, 1, 2, 5, 10."""
    low, high = axis.get_view_interval()
    if low > 0.0 and high / low < 2e3:  # else they would not fit
        axis.set_major_locator(LogLocator(subs=(1.0, 2.0, 5.0)))
    axis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:g}"))
    axis.set_minor_locator(NullLocator())

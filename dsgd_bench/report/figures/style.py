"""Figure styles: colors, line styles and matplotlib settings, in light and dark themes.

The user's matplotlib settings are ignored. They may require LaTeX, a missing font or an
interactive backend, and they would make figures differ between users.

The colors of the core algorithms come from the colorblind-safe palette of Okabe and Ito
(2008).
"""

import logging
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import product
from typing import Any, Literal, NamedTuple

CATEGORY_COLORS = {
    "loading": "#ffc9b5",
    "compute": "#c3cad4",
    "injected": "#8c6239",
    "group": "#c9b3f0",
    "waiting": "#6f42a8",
    "transfer": "#f0e442",
    "update": "#b5e3a0",
    "other": "#5d6673",
}
"""Color of each time category, shared by the figures and the HTML page. None resembles
one of the `SERIES_COLORS`, which stand for algorithms."""

HEAT_COLORS = ("#00204d", "#7c7b78", "#ffea46")
"""Heat map colors from 0 to 100 %, close to matplotlib's colorblind-safe cividis."""

SERIES_COLORS = ("#d55e00", "#0072b2", "#009e73", "#cc79a7", "#e69f00", "#56b4e9")
ORANGE, BLUE, LIGHT_BLUE = (SERIES_COLORS[index] for index in (0, 1, 5))
"""Colors for figures whose marks are neither algorithms nor time categories."""
CORE_LABEL = re.compile(
    r"(?:(all-?reduce)|(ad-?psgd)|(dasgd)|(o?sgp)|(od-?sgd))(?![\w@])", re.IGNORECASE
)
"""Matches the labels of the algorithms that own the first five `SERIES_COLORS`."""
OTHER_COLORS = (LIGHT_BLUE, "#aa3355", "#999933", "#7766dd", "#a07850", "#44bbaa")
MARKERS = ("o", "D", "s", "^", "v", "P")

BACKGROUND, TEXT_COLOR, GRID_COLOR = "#ffffff", "#23272e", "#b8bec7"
WHITE = "#fdfdfd"
"""An off-white that the dark theme does not replace, unlike `BACKGROUND`."""
_DARK_COLORS = {BACKGROUND: "#1b1f26", TEXT_COLOR: "#dfe3e9", GRID_COLOR: "#59616e"}
_TEXT_COLOR_PARAMS = (
    "text.color",
    "axes.labelcolor",
    "axes.titlecolor",
    "xtick.color",
    "ytick.color",
)
_COMMON_PARAMS: dict[str, Any] = {
    "font.family": ["DejaVu Sans"],  # bundled with matplotlib
    "text.parse_math": False,  # print "$" in labels literally
    "font.size": 10.0,
    "axes.titlesize": 10.5,
    "axes.titleweight": "bold",
    "axes.titlelocation": "left",
    "axes.titley": 1.0,  # an automatic position measures all ticks in every pass
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.grid": True,
    "axes.axisbelow": True,
    "grid.linewidth": 0.6,
    "legend.frameon": False,
    "lines.linewidth": 1.5,
    "savefig.dpi": 160,
    "svg.hashsalt": "dsgd-bench",
    "pdf.fonttype": 42,  # journals reject the default Type 3 fonts
    "ps.fonttype": 42,
    "pgf.rcfonts": False,  # use the LaTeX document's font
}


RC_PARAMS: dict[Any, Any] = {
    **_COMMON_PARAMS,
    **dict.fromkeys(_TEXT_COLOR_PARAMS, TEXT_COLOR),
    "figure.facecolor": BACKGROUND,
    "axes.facecolor": BACKGROUND,
    "savefig.facecolor": BACKGROUND,
    "axes.edgecolor": GRID_COLOR,
    "grid.color": GRID_COLOR,
    "grid.alpha": 0.45,
}
"""Overrides of matplotlib's default ``rcParams``."""

BACKENDS = ("matplotlib.backends.backend_agg", "matplotlib.backends.backend_svg")
"""The modules that matplotlib imports for the formats of every report."""

INTERACTIVE_PARAMS = ("backend", "interactive", "timezone", "toolbar")
"""``rcParams`` for interactive display, which `figure_style` does not reset."""

LINE_STYLES: tuple[Literal["-", "--", ":", "-."], ...] = ("-", "--", ":", "-.")
"""Line styles, one for each cycle through the colors."""


@contextmanager
def agg_backend() -> Iterator[None]:
    """Force the Agg backend for imports of matplotlib inside a ``with`` block.

    An unknown ``MPLBACKEND``, such as one set by a notebook, makes the import fail.
    Also silence matplotlib's log warnings, such as the one about an unwritable cache.
    """
    before = os.environ.get("MPLBACKEND")
    os.environ["MPLBACKEND"] = "agg"
    logging.getLogger("matplotlib").setLevel(logging.ERROR)
    try:
        yield
    finally:
        if before is None:
            del os.environ["MPLBACKEND"]
        else:
            os.environ["MPLBACKEND"] = before


@contextmanager
def figure_style() -> Iterator[None]:
    """Apply matplotlib's defaults and `RC_PARAMS` inside a ``with`` block."""
    import matplotlib as mpl

    # dict.items bypasses the RcParams lookup, which warns about deprecated keys.
    defaults = {
        name: value
        for name, value in dict.items(mpl.rcParamsDefault)
        if name not in INTERACTIVE_PARAMS
    }
    with mpl.rc_context({**defaults, **RC_PARAMS}):
        yield


def describe_error(error: BaseException) -> str:
    """Return an error's message on one line, with its type unless it is `OSError`."""
    message = " ".join(str(error).split()) or type(error).__name__
    return (
        message if isinstance(error, OSError) else f"{type(error).__name__}: {message}"
    )


def add_dark_mode(svg: str) -> str:
    """Add CSS to an SVG that switches its colors when the viewer prefers dark mode."""
    rules = "".join(
        f'[style*="{part}: {light}"]{{{part}:{dark}!important}}'
        for light, dark in _DARK_COLORS.items()
        for part in ("fill", "stroke")
    )
    dark_page = f"@media (prefers-color-scheme:dark){{{rules}}}"
    # Insert before matplotlib's only CSS rule, which has the selector "*".
    return svg.replace("*{", f"{dark_page}*{{", 1)


class SeriesStyle(NamedTuple):
    """The color, marker and line style that identify one algorithm."""

    color: str
    marker: str
    dash: Literal["-", "--", ":", "-."]


SeriesStyles = Mapping[str, SeriesStyle]
"""The style of each algorithm, keyed by its label."""


CONTROL_STYLE = SeriesStyle("#8a919c", "o", ":")
"""Style of the no-communication control, which is not ranked."""

_SHARED_STYLES: ContextVar[SeriesStyles] = ContextVar("shared_styles")


def assign_styles(labels: Sequence[str]) -> SeriesStyles:
    """Assign a style to each algorithm label, in order of appearance.

    Labels keep their `shared_styles`. A core algorithm has its own color in all
    studies, and its forms differ in marker and line style.
    """
    styles = dict(_SHARED_STYLES.get({}))
    for label in (label for label in labels if label not in styles):
        choices = list(_list_styles(OTHER_COLORS))
        if (match := CORE_LABEL.match(label)) and match.lastindex:
            color = SERIES_COLORS[match.lastindex - 1]
            choices = [x for x in _list_styles(SERIES_COLORS) if x.color == color]
            choices += [SeriesStyle(color, *x) for x in product(MARKERS, LINE_STYLES)]
        styles[label] = min(choices, key=list(styles.values()).count)
    return {label: styles[label] for label in labels}


def _list_styles(colors: Sequence[str]) -> Iterator[SeriesStyle]:
    for cycle, dash in enumerate(LINE_STYLES):
        for index, color in enumerate(colors):
            yield SeriesStyle(color, MARKERS[(index + cycle) % len(MARKERS)], dash)


@contextmanager
def shared_styles(styles: SeriesStyles) -> Iterator[None]:
    """Give labels the same style in all figures that a ``with`` block draws."""
    token = _SHARED_STYLES.set(styles)
    try:
        yield
    finally:
        _SHARED_STYLES.reset(token)


def contrasting_color(color: str) -> str:
    """Return black or white, whichever is easier to read on `color`."""
    red, green, blue = (int(color[i : i + 2], 16) for i in (1, 3, 5))
    return "#000000" if 0.3 * red + 0.59 * green + 0.11 * blue > 128 else WHITE

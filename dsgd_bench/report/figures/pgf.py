"""PGF export of figures, for typesetting by LaTeX in the document's own font.

matplotlib's PGF backend runs LaTeX to measure text, but LaTeX is often not installed
where results are produced. This module uses the Agg (PNG) text metrics instead. They
are close enough, since almost all text is anchored at an edge or at its center.
"""

import io
from copy import copy
from pathlib import Path
from typing import TYPE_CHECKING, Any

from matplotlib.backends.backend_agg import RendererAgg
from matplotlib.backends.backend_pgf import RendererPgf
from matplotlib.image import imsave

from dsgd_bench.io import files

if TYPE_CHECKING:
    from matplotlib.figure import Figure

ESCAPES = str.maketrans(
    {
        "\\": r"\textbackslash{}",
        "~": r"\textasciitilde{}",
        "\N{SQUARE ROOT}": r"\ensuremath{\surd}",
        **{letter: f"\\{letter}" for letter in "{}$&#_"},
    }
)
"""Escapes for characters that LaTeX would not print; matplotlib escapes the rest."""

PICTURE_TEMPLATE = r"""%% To include this figure: \usepackage{pgf} and \input{%s}
\begingroup\makeatletter\begin{pgfpicture}
\pgfpathrectangle{\pgfpointorigin}{\pgfqpoint{%fin}{%fin}}
\pgfusepath{use as bounding box, clip}
%s\end{pgfpicture}\makeatother\endgroup
"""
IMAGE_TEMPLATE = r"""\pgftext[left,bottom,x=%fin,y=%fin]{%%
\includegraphics[width=%fin,height=%fin]{%s}}
"""


class LatexFreeRenderer(RendererPgf):
    """A PGF renderer that works without LaTeX and treats all text as literal.

    Parameters
    ----------
    path : Path
        Path of the PGF file. Raster images are written next to it during drawing.
    """

    def __init__(self, figure: "Figure", path: Path) -> None:
        super().__init__(figure, io.StringIO())  # type: ignore[no-untyped-call]
        self._path = path
        self._text_metrics: Any = RendererAgg(1, 1, figure.dpi)  # type: ignore[no-untyped-call]

    def get_text_width_height_descent(self, s: str, prop: Any, ismath: Any) -> Any:
        """Return the text's width, height and descent in pixels, as measured by Agg."""
        return self._text_metrics.get_text_width_height_descent(s, prop, ismath)

    def draw_text(
        self, gc: Any, x: float, y: float, s: str, *args: Any, **kwargs: Any
    ) -> None:
        """Draw text with LaTeX characters escaped, anchored as `mtext` specifies."""
        mtext = kwargs.get("mtext")
        if mtext is not None and mtext.get_verticalalignment() == "center_baseline":
            kwargs["mtext"] = copy(mtext)  # other formats need the original
            kwargs["mtext"].set_verticalalignment(
                "center"
            )  # PGF has no center_baseline
        escaped = s.translate(ESCAPES)
        super().draw_text(gc, x, y, escaped, *args, **kwargs)  # type: ignore[no-untyped-call]

    def option_scale_image(self) -> bool:
        """Return False, so that matplotlib resamples images to their displayed size."""
        return False

    def draw_image(
        self, gc: Any, x: float, y: float, im: Any, transform: Any = None
    ) -> None:
        """Save an image of shape (height, width, 4) as a PNG file and include it."""
        del gc, transform  # the image is inside the axes and needs no clipping
        name = f"{self._path.stem}-{self.image_counter}.png"
        self.image_counter += 1
        with files.atomic_replace(self._path.with_name(name)) as scratch:
            imsave(scratch, im[::-1], format="png")
        height, width, _ = im.shape
        box = tuple(pixels / self.dpi for pixels in (x, y, width, height))
        self.fh.write(IMAGE_TEMPLATE % (*box, name))


def save(figure: "Figure", path: Path) -> None:
    """Write a figure as PGF.

    Raises
    ------
    OSError
        If the file cannot be written.
    """
    renderer = LatexFreeRenderer(figure, path)
    figure.draw(renderer)
    size = figure.get_size_inches()
    files.write_text(
        path, PICTURE_TEMPLATE % (path.name, *size, renderer.fh.getvalue())
    )

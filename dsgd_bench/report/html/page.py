"""The report as one self-contained HTML file: verdicts, figures, tables and warnings.

The markup is in ``templates/``.
"""

import base64
from collections.abc import Sequence
from typing import Protocol

from dsgd_bench.report import verdict
from dsgd_bench.report.html import results_table, trial_cards
from dsgd_bench.report.study import Study
from dsgd_bench.report.tables import (
    expectations,
    renderers,
    supplementary,
    verification,
)

SHOWN_VERDICTS = 6
"""Number of verdicts above a study's figure; further ones are collapsed."""


class Drawn(Protocol):
    """Protocol for a rendered figure, implemented by `drawing.Drawing`."""

    @property
    def caption(self) -> str:
        """A one-sentence description of the figure."""

    @property
    def svg(self) -> str:
        """The SVG source, which adapts to light and dark themes."""


def render(studies: Sequence[Study], command: str, drawings: Sequence[Drawn]) -> str:
    """Return the HTML page of the report.

    Parameters
    ----------
    studies : sequence of Study
    command : str
        The command that generated the report, shown as the page's last line.
    drawings : sequence of Drawn
        Figures, embedded as SVG. The first figure whose attribute ``opens`` names a
        study is placed after that study's verdicts. All other figures are placed after
        the last study.
    """
    openings: dict[str, Drawn] = {}
    others = []
    for drawing in drawings:
        name = getattr(drawing, "opens", None)
        if name not in openings and name in [study.name for study in studies]:
            openings[name] = drawing
        else:
            others.append(drawing)
    return renderers.template("page.html.jinja").render(
        studies=studies,
        sections=list(supplementary.sections(studies)),
        openings=openings,
        drawings=others,
        command=command,
        results=results_table.rank,
        cautions=_cautions,
        SHOWN_VERDICTS=SHOWN_VERDICTS,
        cards=trial_cards.of,
        html=renderers.html,
        embedded=_embedded,
        verification=verification,
        verdicts=expectations,
    )


def summary(studies: Sequence[Study]) -> str:
    """Return the verdicts, tables of results and warnings, for a notebook."""
    return renderers.template("summary.html.jinja").render(
        studies=studies, html=renderers.html, cautions=_cautions
    )


def _cautions(study: Study) -> list[str]:
    """Return the warnings of a study, except the one that precedes its verdicts."""
    return [c.text for c in study.cautions if c.kind != verdict.NO_COMMUNICATION]


def _embedded(svg: str) -> str:
    """Return an SVG image as a base64 data URI."""
    return f"data:image/svg+xml;base64,{base64.b64encode(svg.encode()).decode()}"

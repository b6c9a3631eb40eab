"""The report as one self-contained HTML file: verdicts, figures, tables and warnings.

The markup is in ``templates/``.
"""

import base64
from collections import defaultdict
from collections.abc import Sequence
from typing import Protocol

from dsgd_bench.report.html import results_table, trial_cards
from dsgd_bench.report.study import StudyReport
from dsgd_bench.report.tables import (
    expectations,
    renderers,
    supplementary,
    verification,
)
from dsgd_bench.report.warnings.checks import FAILURE_KINDS

ALERT_KINDS = (
    "missing",
    "unfinished",
    "disturbed",
    "no-nccl",
    "no-ipc",
    "nccl-sockets",
    "excess-traffic",
    "unused-rdma",
)


class EmbeddableFigure(Protocol):
    """Protocol for a rendered figure, implemented by `drawing.RenderedFigure`."""

    @property
    def caption(self) -> str:
        """A one-sentence description of the figure."""

    @property
    def svg(self) -> str:
        """The SVG source, which adapts to light and dark themes."""


def render(
    studies: Sequence[StudyReport], command: str, drawings: Sequence[EmbeddableFigure]
) -> str:
    """Return the HTML page of the report.

    Parameters
    ----------
    command : str
        The command that generated the report, shown as the page's last line.
    drawings : sequence of EmbeddableFigure
        Figures, embedded as SVG. Those whose ``leads_study`` names a study are placed
        after that study's answer, and all others after the last study.
    """
    lead_figures: dict[str | None, list[EmbeddableFigure]] = {
        study.name: [] for study in studies
    }
    others: list[EmbeddableFigure] = []
    for drawing in (drawing for drawing in drawings if drawing.svg):
        lead_figures.get(getattr(drawing, "leads_study", None), others).append(drawing)
    return renderers.html_template("page.html.jinja").render(
        studies=studies,
        sections=list(supplementary.sections(studies)),
        lead_figures=lead_figures,
        drawings=others,
        command=command,
        is_folded=_is_folded,
        folds_rest=all(map(_is_folded, studies)),
        results=results_table.ranked_table,
        steps_table=results_table.steps_table,
        warning_texts=_warning_texts,
        alert_texts=_alert_texts,
        cards=trial_cards.build_cards,
        html=renderers.render_html,
        data_uri=_to_data_uri,
        verification=verification,
        expectations=expectations,
    )


def render_summary(studies: Sequence[StudyReport]) -> str:
    """Return the verdicts, tables of results and warnings, for a notebook."""
    return renderers.html_template("summary.html.jinja").render(
        studies=[x.for_readers for x in sorted(studies, key=lambda x: x.is_earlier)],
        html=renderers.render_html,
        warning_texts=_warning_texts,
        lead_figures=defaultdict(list),
    )


def _is_folded(study: StudyReport) -> bool:
    """Return whether a study trains to a target, so that its opening says enough."""
    return type(study) is StudyReport and any(run.trial.target for run in study.rows)


def _warning_texts(study: StudyReport) -> list[str]:
    return [warning.text for warning in study.answer_warnings]


def _alert_texts(study: StudyReport) -> list[str]:
    """Return the warnings that stand beside a benchmark's advice, which they affect."""
    if _is_folded(study):  # its warnings directly follow the answer
        return []
    texts = [x.text for x in study.warnings if x.kind in (*FAILURE_KINDS, *ALERT_KINDS)]
    return [*texts, *study.overview.caveats] if study.overview.lead else []


def _to_data_uri(svg: str) -> str:
    return f"data:image/svg+xml;base64,{base64.b64encode(svg.encode()).decode()}"

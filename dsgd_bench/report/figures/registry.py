"""Registry of a report's figures, and the loop that draws each one to a file."""

import warnings
from collections.abc import Iterator, Sequence
from pathlib import Path

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.report.figures import (
    blocked_time,
    drawing,
    loss,
    lower_bounds,
    performance_profile,
    scaling,
    servers,
    simulator_validation,
    straggler,
    style,
    time_breakdown,
    winners,
)
from dsgd_bench.report.figures.drawing import Drawing, Kind, Lines, Plan
from dsgd_bench.report.study import Study

LONGEST = 160
"""Maximum length of a figure's file name, not counting the figure kind."""


OF_ALL: tuple[Kind[Sequence[Study]], ...] = (
    lower_bounds.FIGURE,
    simulator_validation.FIGURE,
)
"""Figures that cover all studies of a report."""

OF_STUDY: tuple[Kind[Study], ...] = (
    winners.FIGURE,
    performance_profile.FIGURE,
    servers.FIGURE,
    scaling.FIGURE,
)
"""Figures that cover all configurations of one study."""

OF_CASE: tuple[Kind[Lines], ...] = (
    loss.FIGURE,
    straggler.FIGURE,
    time_breakdown.FIGURE,
    blocked_time.FIGURE,
)
"""Figures that cover the configurations of one case of a study."""

ON_REQUEST = frozenset({blocked_time.FIGURE.name})
"""Figure kinds omitted by default, because they are rarely needed and take time."""


def draw(
    studies: Sequence[Study],
    folder: Path,
    kind: str = "",
    formats: Sequence[str] = (),
    *,
    every: bool = False,
) -> tuple[list[Drawing], list[str]]:
    """Draw every figure that the studies have data for into `folder`.

    Parameters
    ----------
    studies : sequence of Study
    folder : Path
        Output folder, created if necessary.
    kind : str
        Draw only this kind of figure; by default all kinds not in `ON_REQUEST`.
    formats : sequence of str
        File formats in addition to PNG, such as ``"pdf"``.
    every : bool
        Whether to also draw the kinds in `ON_REQUEST`.

    Returns
    -------
    list of Drawing, list of str
        The rendered figures, and a message for each drawing error or warning.
    """
    folder.mkdir(parents=True, exist_ok=True)
    drawings: list[Drawing] = []
    remarks: list[str] = []
    left_out = frozenset() if every or kind else ON_REQUEST
    for plan in planned(studies, folder):
        if kind not in ("", plan.kind) or plan.kind in left_out:
            continue
        with warnings.catch_warnings(record=True) as caught:
            try:
                drawings.append(drawing.draw(plan, formats))
            except Exception as error:  # noqa: BLE001 (one failed figure must not prevent the rest of the report)
                remarks.append(f"{plan.path.name} was not drawn: {style.said(error)}.")
        remarks += [f"{plan.path.name}: {warning.message}" for warning in caught]
    return drawings, remarks


def planned(studies: Sequence[Study], folder: Path) -> Iterator[Plan]:
    """Yield the `Plan` of every figure that the studies have data for."""
    for each in OF_ALL:
        yield from each.plan(studies, folder)
    for study in studies:
        for kind in OF_STUDY:
            yield from kind.plan(study, folder, _stem(study.name), study.name)
        opened = False
        for case, lines in _cases(study):
            words = [word for word in (study.name, *case.split(", ")) if word]
            of = f"{study.name}, {case}" if case else study.name
            for shown in OF_CASE:
                for plan in shown.plan(lines, folder, _stem(*words), of):
                    opens = shown is loss.FIGURE and not opened
                    opened |= opens
                    yield plan._replace(opens=study.name) if opens else plan


def _cases(study: Study) -> Iterator[tuple[str, list[ConfigSummary]]]:
    for case in dict.fromkeys(line.case for line in study.lines):
        yield case, [line for line in study.lines if line.case == case]


def _stem(*words: str) -> str:
    """Join words into a file name prefix, replacing special characters with ``_``."""
    name = "".join(c if c.isalnum() or c in "-._" else "_" for c in "-".join(words))
    return name[:LONGEST]

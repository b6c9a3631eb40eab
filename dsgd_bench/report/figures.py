"""Which figures a report has, and where they are drawn; one file for each."""

import warnings
from collections.abc import Iterator, Sequence
from pathlib import Path

from dsgd_bench.analysis.comparison import Line
from dsgd_bench.report import (
    blocked_figure,
    drawing,
    link_figure,
    looks,
    loss_figure,
    profile_figure,
    scaling_figure,
    server_figure,
    slowdown_figure,
    time_figure,
    validation_figure,
    winners_figure,
)
from dsgd_bench.report.drawing import Drawing, Kind, Lines, Plan
from dsgd_bench.report.study import Study

LONGEST = 160
"""Letters of the name of a figure's file, before what it shows."""


OF_ALL: tuple[Kind[Sequence[Study]], ...] = (
    link_figure.FIGURE,
    validation_figure.FIGURE,
)
"""Figures about all studies of a report together."""

OF_STUDY: tuple[Kind[Study], ...] = (
    winners_figure.FIGURE,
    profile_figure.FIGURE,
    server_figure.FIGURE,
    scaling_figure.FIGURE,
)
"""Figures that need all points of one study."""

OF_CASE: tuple[Kind[Lines], ...] = (
    loss_figure.FIGURE,
    slowdown_figure.FIGURE,
    time_figure.FIGURE,
    blocked_figure.FIGURE,
)
"""Figures of the points of one case of a study."""

ON_REQUEST = frozenset({blocked_figure.FIGURE.name})
"""Kinds of figures that a report does without, as few need them and each takes time."""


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
        It is made.
    kind : str
        Only figures of this kind; by default of all but those `ON_REQUEST`.
    formats : sequence of str
        What else to write them as, such as ``"pdf"``.
    every : bool
        Whether to draw also those `ON_REQUEST`.

    Returns
    -------
    list of Drawing, list of str
        What was drawn, and a sentence for what could not be, or not well.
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
            except Exception as error:  # noqa: BLE001 (whatever it is, the other figures and all numbers do not depend on it)
                remarks.append(f"{plan.path.name} was not drawn: {looks.said(error)}.")
        remarks += [f"{plan.path.name}: {warning.message}" for warning in caught]
    return drawings, remarks


def planned(studies: Sequence[Study], folder: Path) -> Iterator[Plan]:
    """Yield every figure that the studies have data for, and where it goes."""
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
                    opens = shown is loss_figure.FIGURE and not opened
                    opened |= opens
                    yield plan._replace(opens=study.name) if opens else plan


def _cases(study: Study) -> Iterator[tuple[str, list[Line]]]:
    for case in dict.fromkeys(line.case for line in study.lines):
        yield case, [line for line in study.lines if line.case == case]


def _stem(*words: str) -> str:
    """Return the start of a file's name: the words without special characters."""
    name = "".join(c if c.isalnum() or c in "-._" else "_" for c in "-".join(words))
    return name[:LONGEST]

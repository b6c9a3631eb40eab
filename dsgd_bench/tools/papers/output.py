"""The files of ``dsgd-bench papers``: its tables, and one figure per paper."""

import importlib.util
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd_bench.analysis.claims.catalog import Paper
from dsgd_bench.analysis.claims.observations import Observation
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import files
from dsgd_bench.report.figures import output_file
from dsgd_bench.tools.papers import tables
from dsgd_bench.tools.papers.points import list_points

if TYPE_CHECKING:
    from matplotlib.figure import Figure


def write_files(
    papers: Mapping[str, Paper], observations: Sequence[Observation], folder: Path
) -> Iterator[str]:
    """Write the tables and figures, and yield a line on each."""
    points = []
    for paper in papers.values():
        points += list_points(paper, observations)
    contents = {
        "claims.csv": tables.claims_csv(list(papers.values()), observations),
        "training.csv": tables.training_csv(observations),
        "points.csv": tables.points_csv(points),
    }
    if convergence := tables.convergence_csv(observations):
        contents["convergence.csv"] = convergence
    for name, text in contents.items():
        files.write_text(folder / name, text)
        yield f"table: {folder / name}"
    if not importlib.util.find_spec("matplotlib"):
        yield "figures: none, as matplotlib is not installed"
        return
    for key, paper in papers.items():
        path = folder / f"paper-{key}.png"
        try:
            output_file.write(path, partial(_draw, paper, observations))
        except ConfigError as error:  # the verdicts do not depend on it
            yield str(error).removeprefix("--")
        else:
            yield f"figure: {path}"


def _draw(paper: Paper, observations: Sequence[Observation]) -> "Figure":
    from dsgd_bench.tools.papers import figures  # imports matplotlib

    return figures.draw(paper, observations)

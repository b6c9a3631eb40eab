"""The manual's figures of DASGD, SGP and OD-SGD, which need no training.

    python docs/programs/paper_figures.py WORK

Each is the first panel of the figure that ``dsgd-bench papers`` draws. Step times are
simulated, and accuracies are read from the stored training runs.
"""

import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from msgspec import structs
from result_files import FIGURES, read_rows

from dsgd_bench.analysis.claims.catalog import read_catalog
from dsgd_bench.analysis.claims.observations import Labels, Observation
from dsgd_bench.report.figures import output_file
from dsgd_bench.tools.papers import experiments, figures
from dsgd_bench.tools.tuning.study_tuning import TuningSetup


def read_training() -> Iterator[Observation]:
    """Yield the stored training runs, each with the mean accuracy of its seeds."""
    for row in read_rows("reference/papers-training.csv"):
        labels: Labels = {
            "study": row["study"],
            "algorithm": row["algorithm"],
            "workers": int(row["workers"]),
            "straggler": float(row["straggler"]),
        }
        accuracy = {0: float(row["accuracy"])} if row["accuracy"] else {}
        yield Observation(labels, accuracy=accuracy, staleness=float(row["staleness"]))


def draw(key: str, work: Path) -> None:
    """Write the figure of one paper."""
    paper = read_catalog().papers[key]
    panel = paper.panels[0]
    paper = structs.replace(paper, claims=[], panels=[panel])
    if panel.y == "accuracy":
        runs = list(read_training())
    else:
        runs = experiments.observe([paper], TuningSetup(work), quick=False)
    output_file.write(FIGURES / f"paper-{key}.png", partial(figures.draw, paper, runs))


if __name__ == "__main__":
    for name in ("dasgd", "sgp", "odsgd"):
        draw(name, Path(sys.argv[1]))

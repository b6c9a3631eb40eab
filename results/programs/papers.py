"""The tables and figures of the page on the four papers.

Each claim takes its speed and its accuracy from the same configuration, with 32-bit
messages. The studies ``configs/experiments/papers-*.toml`` state their set-ups and
sources, and shorten the papers' schedules. Every verdict rests on other seeds than
those on which its set-up was chosen.

- AD-PSGD runs as ``adpsgd-bipartite``, whose rule follows the SGP authors'
  implementation. A passive worker goes on computing when nobody averages with it, so it
  communicates less on a slow network. On the shared networks, ``interval = 0.1`` limits
  the averagings. Random congestion moves every 10 s in the same pattern on every seed,
  so the intervals omit the variation between patterns.
- SGP's values and its gradient time of 0.228 s are from Figure 1 of the workshop
  version (github.com/LearningSys/nips18, paper 63). The other papers' values come from
  abstracts and secondary sources. The straggler is tested with blocking SGP.
- OD-SGD's times include the authors' warm-up of 200 steps. Its workers' loss stays
  above SSGD's, although the final accuracy is similar.
- DASGD's speedup comes from the study ``dasgd-staleness``.

For the theorems, four workers minimize x²/2 and sin²(x)/2 from x = 1, with Gaussian
noise of scale 0 or 1. K counts the gradients until the squared true gradient, averaged
over all models that the workers have read, stays at or below ε. AD-PSGD runs as
``adpsgd``. The linear speedup is tested only from one worker to four, with one
objective for all workers and one graph per algorithm.

The exponents are those of the whole K, so the noise term lowers them. At a fixed
largest staleness, the quadratic's exponent in the mean staleness is 0.92 without noise,
above the 0.5 by which the noisy row is judged. That does not contradict the bound,
because S_avg never exceeds √(S_avg S_max).

The convergence theorems are tested on seeds 10 to 15, with a set-up that was chosen on
seeds 0 to 2. One model holds 34 constant step sizes with 128 noisy copies each, so one
run finds the best step.

Latency varies the mean staleness from 3 to 49 without noise, and from 3 to 32 with a
100x straggler, which holds the largest staleness at about 330 to 400; both use ε =
0.04. The straggler alone varies the largest staleness from 6 to about 350, at ε = 0.02
and a mean staleness of 3. The target ε varies from 0.02 to 0.01 at a mean staleness of
26, from sending sums of 16 gradients.

The noise term is a in the fit K = a/ε² + b/ε, for ε from 0.04 to 0.01. If it equals
that of sequential SGD, the speedup becomes linear as ε falls. K is measured on the
workers' own models, so it also charges for a lack of consensus. Staleness is the number
of earlier gradients that a model lacks, which stands for the paper's difference between
two replicas. The fitted formula omits the counts without noise. With sums of 16
gradients, those counts differ between seeds by a factor of 7 to 8 at ε = 0.04; no
verdict reads them.

``make results PARTS=pages`` redraws the figures from ``papers-points.csv`` without any
run. A loss curve is the mean of the three seeds, in 20 equal parts of the training.

The experiment can fail. If the straggler multiplies its updates by its slowdown factor,
the bound in the largest staleness is "not reproduced"; a test checks this.
"""

from functools import partial

import numpy as np
from result_files import FIGURES, Row, markdown, read_rows

from dsgd_bench.analysis.claims.catalog import read_catalog
from dsgd_bench.analysis.claims.verdicts import NOT_JUDGED, overall_verdict
from dsgd_bench.report.figures import output_file
from dsgd_bench.tools.papers import figures
from dsgd_bench.tools.papers.points import Point, parse_point

CLAIMS = "reference/papers-claims.csv"

SHARED_NETWORK = ", 128 workers on "
"""Precedes the network in the titles of the claims that `networks_table` shows."""


def claims_of(key: str) -> list[Row]:
    """Return the rows of one paper."""
    name = read_catalog().papers[key].name
    return [row for row in read_rows(CLAIMS) if row["paper"] == name]


def number(row: Row, column: str) -> str:
    """Format a cell; a difference in accuracy always has its sign."""
    sign = "+" if row["claim"].startswith("accuracy") else ""
    return f"{float(row[column]):{sign}z.2f}" if row[column] else ""


def interval(row: Row, column: str) -> str:
    """Format a value, with its interval unless that rounds to a point."""
    value, low, high = (number(row, column + end) for end in ("", "_low", "_high"))
    return value if low == high else f"{value} [{low}, {high}]"


def verdict_cell(row: Row) -> str:
    """Return a verdict with its first reason; it is bold if it counts."""
    if row["verdict"] == NOT_JUDGED:
        return NOT_JUDGED
    reason = row["reason"].partition("; ")[0]
    return f"**{row['verdict']}**: {reason}" if reason else f"**{row['verdict']}**"


def paper_verdicts() -> str:
    """Return the verdict on each paper."""
    names = {"adpsgd": "AD-PSGD", "dasgd": "DASGD", "sgp": "SGP", "odsgd": "OD-SGD"}
    lines = []
    for key, name in names.items():
        verdict = overall_verdict(row["verdict"] for row in claims_of(key))
        lines.append(f"- {name}: **{verdict}**")
    return "\n".join(lines)


def claims_table(key: str) -> str:
    """Return the judged claims of one paper that no other table shows."""
    lines = []
    for row in claims_of(key):
        title, here = row["claim"], interval(row, "here")
        is_theorem = key == "dasgd" and " of K " in title
        if row["verdict"] == NOT_JUDGED or SHARED_NETWORK in title or is_theorem:
            continue
        if row["over_strongest"]:
            here += f"; {number(row, 'over_strongest')} over the strongest all-reduce"
        lines.append((title, row["published"], here, verdict_cell(row)))
    return markdown(("quantity", "paper", "here", "verdict"), lines)


def networks_table() -> str:
    """Return AD-PSGD's results with one column per shared network."""
    rows = [row for row in claims_of("adpsgd") if SHARED_NETWORK in row["claim"]]
    speeds, accuracies = rows[::2], rows[1::2]
    networks = [row["claim"].partition(SHARED_NETWORK)[2] for row in speeds]
    lines = {
        "averagings per gradient": [
            number(x, "averagings_per_gradient") for x in speeds
        ],
        "speedup over all-reduce": [interval(x, "here") for x in speeds],
        "over the strongest all-reduce": [
            interval(x, "over_strongest") for x in speeds
        ],
        "accuracy against all-reduce": [interval(x, "here") for x in accuracies],
        "verdict on speed": [verdict_cell(x) for x in speeds],
        "verdict on accuracy": [verdict_cell(x) for x in accuracies],
    }
    return markdown(
        ["128 workers", *networks], ([name, *cells] for name, cells in lines.items())
    )


def theorem_table() -> str:
    """Return DASGD's rates with one column per objective, and a fit of the counts."""
    by_quantity: dict[str, list[Row]] = {}
    for row in claims_of("dasgd"):
        if " of K " in row["claim"]:
            by_quantity.setdefault(row["claim"].rpartition(", ")[0], []).append(row)
    lines = []
    for quantity, rows in by_quantity.items():
        bounds = " / ".join(dict.fromkeys(row["published"] for row in rows))
        verdicts = " / ".join(dict.fromkeys(map(verdict_cell, rows)))
        values = [interval(row, "here") for row in rows]
        lines.append((quantity.replace("epsilon", "ε"), bounds, *values, verdicts))
    header = "quantity", "paper", "quadratic", "non-convex", "verdict"
    return f"{markdown(header, lines)}\n\n{describe_fit()}"


def describe_fit() -> str:
    """Return the least-squares fit of DASGD's counts, by relative error."""
    relative_terms = []
    for row in read_rows("reference/papers-convergence.csv"):
        if (row["algorithm"], row["objective"], row["noise"]) == (
            "dasgd",
            "quadratic",
            "1",
        ):
            target, count = float(row["target"]), float(row["gradients"])
            noise_term = 1 / target**2
            staleness_term = float(row["mean_staleness"]) / target
            relative_terms.append((noise_term / count, staleness_term / count))
    terms = np.array(relative_terms)
    a, b = np.linalg.lstsq(terms, np.ones(len(terms)), rcond=None)[0]
    errors = 100 * np.abs(terms @ (a, b) - 1)
    return (
        f"On the quadratic, K = {a:.2f}/ε² + {b:.2f} S_avg/ε fits all {len(terms)} "
        f"noisy counts with a median error of {np.median(errors):.0f} %, "
        f"and at most {errors.max():.0f} %."
    )


def read_points() -> list[Point]:
    """Return the stored points of all four figures."""
    return [parse_point(row) for row in read_rows("reference/papers-points.csv")]


def draw() -> None:
    """Write the figures."""
    points = read_points()
    for key, paper in read_catalog().papers.items():
        plot = partial(figures.draw_points, paper, points)
        output_file.write(FIGURES / f"paper-{key}.png", plot)


TABLES = claims_table, networks_table, theorem_table, paper_verdicts

"""Alpha spending: the repeat counts at which a difference is tested, and their levels.

Every comparison is tested on its first n pairs for each n of a fixed schedule, at a
fixed share of the significance level. The shares add up to 1, so by the union bound the
probability of ever rejecting a true null hypothesis is at most that level. The schedule
does not depend on when results are read or on how the repeats were added, so a report
needs no record of earlier looks (interim analyses).
"""

from math import ceil, log2

from dsgd_bench.analysis.stats.medians import CONFIDENCE

ALPHA = round(1.0 - CONFIDENCE, 12)
"""Family-wise significance level."""

UNANIMOUS_SHARE = 0.625
"""Share of the level for the first look, which requires all pairs to agree in sign.

It is the smallest share with which six pairs suffice for one comparison: 2 / 2**6 is
0.625 * 0.05. The look takes place at `unanimous_pairs`.
"""

LOOK_SHARES = {
    10: 0.08,
    15: 0.07,
    20: 0.07,
    30: 0.07,
    50: 0.04,
    100: 0.025,
    200: 0.01,
    500: 0.005,
    1000: 0.005,
}
"""Share of the level for the signed-rank test of the first n pairs, by n."""


def unanimous_pairs(comparisons: int) -> int:
    """Return the number of pairs of the first look, for a family of comparisons."""
    return 1 + ceil(log2(comparisons / (ALPHA * UNANIMOUS_SHARE)))

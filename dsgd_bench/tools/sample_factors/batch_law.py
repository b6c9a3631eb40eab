"""The cost of a large batch in tokens, by the critical-batch law.

A run at the batch B needs 1 + B / B_crit times the tokens of a run at a small batch
(arXiv:1812.06162). ``python -m dsgd_bench.tools.sample_factors.batch_law`` compares
this with the measured step counts in ``data/batch-steps.csv``.

The law is within a factor of 1.42 of those counts (arXiv:2410.21676). Intervals include
that error, which cancels between two plans of equal batch.
"""

import csv
from collections import defaultdict
from functools import cache
from typing import NamedTuple

import numpy as np

from dsgd_bench.io import printing
from dsgd_bench.spec.model_size import format_count
from dsgd_bench.tools.sample_factors.published import DATA
from dsgd_bench.tools.standard.hours.targets import predict_critical_tokens

MAX_RELATIVE_BATCH = 4.0
"""Multiple of the critical batch size up to which the measurements check the law."""

critical_batch = predict_critical_tokens
"""The law, which the standard benchmark shares."""


class BatchLawCheck(NamedTuple):
    """The critical batch size of one model, as measured and by the law."""

    parameters: int
    measured: float
    predicted: float


@cache
def checks() -> tuple[BatchLawCheck, ...]:
    """Fit each model's tokens as a line in the batch, with equal relative weights."""
    runs = defaultdict(list)
    with (DATA / "batch-steps.csv").open(encoding="utf-8", newline="") as file:
        for row in csv.DictReader(file):
            batch, steps = float(row["batch_tokens"]), float(row["steps_to_target"])
            runs[int(row["parameters"])].append((batch, batch * steps))
    found = []
    for parameters, pairs in runs.items():
        batches, tokens = np.array(pairs).T
        slope, least = map(float, np.polyfit(batches, tokens, 1, w=1 / tokens))
        found.append(BatchLawCheck(parameters, least / slope, critical_batch(least)))
    return tuple(found)


@cache
def critical_batch_error() -> float:
    """Return the largest factor by which the law misses a measured critical batch."""
    ratios = [check.measured / check.predicted for check in checks()]
    return max(*ratios, 1 / min(ratios))


if __name__ == "__main__":
    printing.print_lines(
        "{} parameters: measured {}, law {}".format(
            *(format_count(x, 3) for x in check)
        )
        for check in checks()
    )
    printing.print_lines([f"largest error: a factor of {critical_batch_error():.2f}"])

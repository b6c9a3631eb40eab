"""The critical-batch law, against measured step counts."""

import csv

import numpy as np

from dsgd_bench.tools.sample_factors import batch_law


def test_law_with_its_error_covers_the_measured_cost_of_large_batches():
    with (batch_law.DATA / "batch-steps.csv").open() as file:
        rows = list(csv.DictReader(file))
    error = batch_law.critical_batch_error()
    assert 1 < error < 2
    for check in batch_law.checks():
        own = [row for row in rows if int(row["parameters"]) == check.parameters]
        batches = np.array([float(row["batch_tokens"]) for row in own])
        tokens = batches * [float(row["steps_to_target"]) for row in own]
        cost, relative = tokens / tokens[:3].mean(), batches / check.predicted
        assert (cost < 1.2 * (1 + relative * error)).all()
        assert (cost > (1 + relative / error) / 1.2).all()

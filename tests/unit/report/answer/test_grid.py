"""The order and the names of a study's columns."""

from dataclasses import replace

from dsgd_bench.report.answer.grid import list_columns
from tests.support.runs.report_verdicts import decide, make_runs


def test_link_rates_have_a_unit_and_ascend():
    runs = []
    for rate in 1e11, 2.5e9, 1e10:
        (run,) = make_runs("sgp", 1.0)
        factors = {**run.trial.factors, "network.inter_node.bandwidth": rate}
        trial = replace(run.trial, factors=factors, config_id=str(rate))
        runs.append(replace(run, trial=trial))
    conditions = [column.condition for column in list_columns(decide(runs))]
    assert conditions == [f"bandwidth {rate} Gbit/s" for rate in (2.5, 10, 100)]

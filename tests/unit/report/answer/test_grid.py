"""The order and the names of a study's columns."""

from dataclasses import replace

from dsgd_bench.report.answer.grid import list_columns
from dsgd_bench.report.answer.next_step import advise
from dsgd_bench.spec.cell import CellSpec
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


def test_a_users_condition_is_not_taken_for_large_messages():
    (run,) = make_runs("sgp", 1.0)
    runs, cell = [], CellSpec("large messages at night", "conditions")
    for size in 1000, 2000:
        factors = {**run.trial.factors, "compute.parameters": size}
        trial = replace(run.trial, factors=factors, config_id=str(size), cell=cell)
        runs.append(replace(run, trial=trial))
    settings = [column.settings for column in list_columns(decide(runs))]
    assert settings == [f"parameters {size}, {cell.condition}" for size in (1000, 2000)]


def test_a_metric_whose_name_starts_with_loss_is_not_a_target_loss():
    (run,) = make_runs("allreduce", None)
    factors = {**run.trial.factors, "measure.target.loss": None}
    trial = replace(run.trial, target="loss_gap reaches 0.1", factors=factors)
    run = replace(run, trial=trial, quality=replace(run.quality, loss=0.5))
    columns = list_columns(decide([run]))
    assert advise(columns[0], columns).endswith("or set an easier target.")

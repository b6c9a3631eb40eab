"""Sample factors of whole studies, with a formula in place of training."""

import csv
import math
import re
from dataclasses import fields

import pytest
from msgspec import structs

import dsgd_bench as db
from dsgd_bench.cli import main
from dsgd_bench.config.to_toml import format_value
from dsgd_bench.errors import ConfigError, LaunchError, StoppedError, TraceError
from dsgd_bench.tools.sample_factors import runs
from dsgd_bench.tools.sample_factors.regime import Regime
from dsgd_bench.tools.sample_factors.results import SampleFactor
from dsgd_bench.tools.sample_factors.workload import global_batch
from dsgd_bench.tools.tuning.tuner import FIRST_SEARCH_SEED
from tests.support.studies.efficiency_studies import (
    measure,
    plan,
    study_tables,
    write_plugins,
)


class Formula:
    """Loss = 10 - log(samples / factor), plus a penalty for a mistuned rate."""

    def __init__(self):
        self.factors, self.trials, self.slope, self.fail_at = {}, [], 1.0, math.inf

    def __call__(self, _backend, trial, _rival):
        if len(self.trials) >= self.fail_at:
            raise KeyboardInterrupt
        self.trials.append(trial)
        samples = trial.budget.steps * global_batch(trial)
        factor = self.factors.get(trial.algorithm.kind, 1.0)
        if isinstance(factor, Exception):
            raise factor
        loss = None
        if factor is not None:
            factor *= self.factors.get(trial.optimizer.kind, 1.0)
            loss = 10 - self.slope * math.log(samples / factor) + trial.seed % 3
            loss += math.log(trial.optimizer.lr / 4.0) ** 2
        return runs.FinalRun(loss, samples, (), Regime(1, 1.0, 0.0, 1.0))

    def of(self, kind):
        return [trial for trial in self.trials if trial.algorithm.kind == kind]


@pytest.fixture
def formula(monkeypatch):
    monkeypatch.setattr(runs, "run_to_end", Formula())
    return runs.run_to_end


@pytest.mark.slow
def test_known_answers(tmp_path):
    result = measure(
        tmp_path,
        algorithm={"kind": list(write_plugins(tmp_path))},
        study={"repeats": 10},
    )
    for row, truth in zip(result.rows, (1, 2), strict=True):
        assert row.sample_factor == pytest.approx(truth, rel=0.1)
        assert row.sample_factor_low <= truth <= row.sample_factor_high
        assert row.gradients_per_exchange == truth


@pytest.mark.parametrize("factor", [0.6, 1.3, 3.0, 11.0])
def test_ladder_is_extended_as_far_as_needed(tmp_path, formula, factor):
    formula.factors["localsgd"] = factor
    (row,) = measure(tmp_path).rows
    assert (row.status, row.lr) == ("measured", 4.0)
    assert row.sample_factor == pytest.approx(factor, rel=0.005)
    assert row.sample_factor_low <= factor <= row.sample_factor_high
    budgets = [trial.budget.steps for trial in formula.of("allreduce")]
    assert min(budgets) >= min(20, 80 / factor / 2)
    assert (max(budgets) > 80) == (factor < 1)


@pytest.mark.parametrize(
    ("factor", "expected"),
    [(1000.0, ("above", 20, math.inf)), (0.01, ("below", 0, 0.5))],
)
def test_factor_beyond_the_ladder_is_a_bound(tmp_path, formula, factor, expected):
    formula.factors["localsgd"] = factor
    (row,) = measure(tmp_path).rows
    assert row.sample_factor is None
    assert (row.status, row.sample_factor_low, row.sample_factor_high) == expected


def test_every_rung_has_its_schedule_fitted(tmp_path, formula):
    schedule = {"kind": "warmup-step", "warmup": 0.04, "at": [0.4]}
    measure(tmp_path, optimizer={"schedule": schedule})
    for trial in formula.of("allreduce"):
        fitted, scale = trial.optimizer.schedule, trial.budget.steps / 80
        assert (fitted.warmup, *fitted.at) == pytest.approx((0.04 * scale, 0.4 * scale))


def test_effort_is_equal_and_the_regime_is_not_searched(tmp_path, formula):
    algorithms = [{"kind": "diloco", "every": 3}, {"kind": ["sparta", "powersgd"]}]
    rows = measure(tmp_path, algorithm=algorithms, tune={"trials": 12}).rows
    assert {row.trials for row in rows} == {12}

    def tried(kind, key):
        return len({trial.algorithm.settings[key] for trial in formula.of(kind)})

    assert tried("diloco", "outer_lr") > 1
    assert tried("diloco", "every") == tried("sparta", "density") == 1
    assert tried("powersgd", "r") == 1
    fresh = [t for t in formula.of("diloco") if t.seed < FIRST_SEARCH_SEED]
    assert [trial.seed for trial in fresh] == [0, 1, 2]


def test_only_a_leading_candidate_gets_further_seeds(tmp_path, formula):
    measure(tmp_path, tune={"seeds": 3})
    searched = [t for t in formula.of("localsgd") if t.seed >= FIRST_SEARCH_SEED]
    rates = [trial.optimizer.lr for trial in searched]
    assert (rates.count(2.0), rates.count(4.0), rates.count(8.0)) == (3, 3, 1)


def test_synchronous_runs_are_shared_between_slowdowns(tmp_path, formula):
    rows = measure(
        tmp_path,
        algorithm={"kind": ["sgp", "adpsgd"]},
        slowdown={"kind": "constant", "ranks": [0], "factor": [2.0, 4.0]},
    ).rows
    assert len({(row.algorithm, row.slowdown) for row in rows}) == 4
    assert len(formula.of("adpsgd")) == 2 * len(formula.of("sgp"))
    assert {trial.slowdown.factor for trial in formula.of("adpsgd")} == {2, 4}


@pytest.mark.parametrize(
    ("problem", "baselines"),
    [
        ({}, 1),
        ({"shards": {"by": "dirichlet"}}, 2),
        ({"kind": "resnet20", "data": "generated", "samples": 64}, 2),
    ],
    ids=["iid", "non-iid", "batch-normalization"],
)
def test_worker_counts_share_a_baseline_only_if_it_is_the_same(
    tmp_path, formula, problem, baselines
):
    algorithms = [
        {"kind": "sgp", "when": {"ranks": ranks, "problem.batch": 8 // ranks}}
        for ranks in (2, 4)
    ]
    result = measure(
        tmp_path,
        study={"ranks": [2, 4]},
        problem=problem | {"batch": [4, 2]},
        algorithm=algorithms,
    )
    assert [(row.workers, row.global_batch) for row in result.rows] == [(2, 8), (4, 8)]
    assert len({trial.ranks for trial in formula.of("allreduce")}) == baselines


def test_server_does_not_count_towards_the_global_batch(tmp_path, formula):
    (row,) = measure(tmp_path, study={"ranks": 3}, algorithm={"kind": "asgd"}).rows
    assert (row.workers, row.baseline_workers, row.global_batch) == (2, 2, 8)


def test_baseline_has_the_best_optimizer(tmp_path, formula):
    formula.factors["sgd"] = 2.5
    rows = measure(
        tmp_path, optimizer={"kind": ["sgd", "adamw"]}, algorithm={"kind": "allreduce"}
    ).rows
    factors = {row.optimizer["kind"]: row.sample_factor for row in rows}
    assert factors == {"adamw": 1, "sgd": pytest.approx(2.5, rel=0.005)}


@pytest.mark.parametrize("finished", [1, 20, 38])
def test_interrupted_measurement_repeats_no_run(tmp_path, formula, finished):
    expected, total = measure(tmp_path / "whole").to_csv(), len(formula.trials)
    formula.trials.clear()
    formula.fail_at = finished
    with pytest.raises(KeyboardInterrupt):
        measure(tmp_path)
    for log in tmp_path.glob("search-logs/*/*.jsonl"):
        log.write_bytes(log.read_bytes() + b'{"trial": "cut sh')
    formula.fail_at = math.inf
    assert measure(tmp_path).to_csv() == expected
    assert len(formula.trials) == total


@pytest.mark.parametrize(
    ("tables", "message"),
    [
        (
            {
                "study": {"budget": {"seconds": 1.0}},
                "optimizer": {"schedule": {"kind": "constant"}},
            },
            "only in seconds",
        ),
        ({"study": {"budget": {"steps": 3}}}, "needs at least 16"),
        ({"problem": {"kind": "quadratic"}}, "no held-out set"),
    ],
)
def test_unsuitable_study_is_rejected_before_any_run(tmp_path, tables, message):
    with pytest.raises(ConfigError, match=message):
        plan(tmp_path, **tables)


@pytest.mark.parametrize(("samples", "warns"), [(640, False), (64_000, True)])
def test_repeated_data_is_a_warning_before_any_run(tmp_path, capsys, samples, warns):
    plan(tmp_path, study={"budget": {"samples": samples}})
    assert ("repeats the data" in capsys.readouterr().err) == warns


@pytest.mark.parametrize("slope", [0.0, -1.0])
def test_baseline_must_fall_with_the_budget(tmp_path, formula, slope):
    formula.slope = slope
    with pytest.raises(ConfigError, match="does not fall with the budget"):
        measure(tmp_path)
    assert not formula.of("localsgd")


def test_diverging_baseline_is_an_error(tmp_path, formula):
    formula.factors["allreduce"] = None
    with pytest.raises(ConfigError, match="AllReduce-SGD, diverged in all 4 trials"):
        measure(tmp_path)


@pytest.mark.parametrize(
    ("outcome", "status", "message"),
    [
        (None, "diverged", "diverged in all 4 trials"),
        (ValueError("NaN"), "failed", "ValueError: NaN"),
        (KeyError("bug"), "failed", "KeyError"),
        (LaunchError("rank 1 died"), "failed", "rank 1 died"),
    ],
)
def test_one_bad_algorithm_costs_no_other_row(
    tmp_path, formula, outcome, status, message
):
    formula.factors["sgp"] = outcome
    result = measure(tmp_path, algorithm={"kind": ["allreduce", "sgp"]})
    assert [row.status for row in result.rows] == ["baseline", status]
    assert message in result.warnings[-1]
    assert status in str(result)


def test_stopped_run_leaves_the_earlier_file(tmp_path, formula):
    out = tmp_path / "k.csv"
    db.efficiency(study_tables(), out=out, results=tmp_path)
    earlier, formula.factors["sgp"] = out.read_text(), StoppedError("the job ends")
    with pytest.raises(StoppedError):
        db.efficiency(
            study_tables(algorithm={"kind": "sgp"}), out=out, results=tmp_path
        )
    assert out.read_text() == earlier


def test_search_that_ends_while_still_improving_is_a_warning(tmp_path, formula):
    (warning, *_) = measure(tmp_path, optimizer={"lr": 0.01}).warnings
    assert "edge of the values tried for optimizer.lr" in warning


def test_file_has_the_documented_columns(tmp_path, formula):
    formula.factors["localsgd"] = 2.0
    for _ in range(2):  # an earlier efficiency file is replaced
        db.efficiency(study_tables(), out=tmp_path / "k.csv", results=tmp_path)
    (row,) = csv.DictReader((tmp_path / "k.csv").read_text().splitlines())
    assert list(row) == [*(field.name for field in fields(SampleFactor)), "dsgd_format"]
    assert float(row["sample_factor"]) == pytest.approx(2, rel=0.005)
    assert set(row) <= set(re.findall(r"\w+", SampleFactor.__doc__))


def test_output_is_checked_before_any_run(tmp_path, formula):
    (tmp_path / "data.csv").write_text("a,b\n")
    with pytest.raises(ConfigError, match="not an efficiency file"):
        db.efficiency(study_tables(), out=tmp_path / "data.csv", results=tmp_path)
    with pytest.raises(TraceError, match="cannot write"):
        db.efficiency(study_tables(), out=tmp_path / "no" / "k.csv", results=tmp_path)
    assert not formula.trials


@pytest.mark.slow
def test_figure_labels_every_row_that_has_a_loss(tmp_path, formula):
    formula.factors = {"sgp": 1e3, "dpsgd": 0.01, "adpsgd": None, "localsgd": 2.0}
    tables = study_tables(algorithm={"kind": list(formula.factors)})
    db.efficiency(tables, figure=tmp_path / "k.svg", results=tmp_path)
    svg = (tmp_path / "k.svg").read_text()
    assert ("20.0  sgp" in svg, "0.500  dpsgd" in svg) == (True, True)
    assert ("]  localsgd" in svg, "adpsgd" in svg) == (True, False)


def test_a_failed_figure_costs_no_result(tmp_path, formula, monkeypatch, capsys):
    def fail(_result):
        raise OSError("disk full")

    monkeypatch.setattr("dsgd_bench.tools.api.sample_factors._draw", fail)
    monkeypatch.chdir(tmp_path)
    result = db.efficiency(study_tables(), figure="k.svg", results=tmp_path)
    assert result.rows
    assert "k.svg cannot be written: disk full" in result.warnings[-1]
    lines = [f"{name} = {format_value(x)}\n" for name, x in study_tables().items()]
    (tmp_path / "s.toml").write_text("".join(lines))
    for options, status in ([], 0), (["--figure", "k.svg"], 2):
        assert main(["efficiency", "s.toml", "-j", "1", *options]) == status
        shown = capsys.readouterr()
        assert "sample factor" in shown.out
        assert "disk full" in shown.out + shown.err


@pytest.mark.parametrize("gain", [0, 1])
def test_rung_that_beats_a_longer_one_is_a_warning(tmp_path, monkeypatch, capsys, gain):
    formula = Formula()

    def run(backend, trial, rival):
        found = formula(backend, trial, rival)
        is_shortest = trial.budget.steps * 3 < formula.trials[0].budget.steps
        return structs.replace(found, loss=found.loss - gain * is_shortest)

    monkeypatch.setattr(runs, "run_to_end", run)
    measure(tmp_path)
    assert ("the baseline is worse after" in capsys.readouterr().err) == bool(gain)

"""Ranking of swept environment settings."""

from dataclasses import replace

from dsgd_bench.analysis.env_ranking import rank_settings
from dsgd_bench.report.tables.env_ranking import build_table
from dsgd_bench.spec.machine import UNSET
from tests.support.runs.tuned_runs import runs, study_of, swept_study


def runs_with(value, kind, seconds):
    env = {"env.UCX_TLS": value}
    return [
        replace(run, trial=replace(run.trial, factors=run.trial.factors | env))
        for run in runs(kind, seconds, lr=0.1, tuned=False)
    ]


def test_names_the_fastest_setting_of_each_algorithm():
    study = study_of(
        runs_with("rc", "allreduce", 1.0),
        runs_with(UNSET, "allreduce", 2.0),
        runs_with("rc", "adpsgd", 3.0),
        runs_with(UNSET, "adpsgd", 3.0),
    )
    assert [v.condition for v in study.verdicts] == ["UCX_TLS unset", "UCX_TLS=rc"]
    faster, tied = study.findings
    assert faster.startswith("The fastest setting for allreduce is UCX_TLS=rc: 2.00")
    assert tied.startswith("No setting is significantly fastest for adpsgd")
    first, second, *_ = build_table(study.configs).cells
    assert (first[1], first[-1], second[1]) == (
        "UCX_TLS=rc",
        "fastest",
        "UCX_TLS unset",
    )
    assert second[-1].startswith("2.00")
    assert "slower" in second[-1]


def test_other_sweeps_have_no_ranking():
    assert rank_settings(swept_study().configs) == []

"""Sizes of a sweep that do not fit the enclosing job."""

import argparse

import pytest

from dsgd_bench.cli.commands import run
from dsgd_bench.cli.study_input import read_study_for_mpi


@pytest.mark.parametrize(
    ("options", "node_sizes", "ranks", "reason"),
    [
        ([], [3], {2}, "4 and 8 ranks are skipped, because this job has only 3 ranks"),
        (["--nodes=1,2,4"], [2, 2], {2, 4}, "4 nodes are skipped"),
        ([], [4, 4], {2, 4, 8}, ""),
        (["--ranks=2", "--ranks=8"], [4], {2, 8}, ""),  # the job then rejects them
    ],
)
def test_a_job_runs_the_sizes_that_fit(options, node_sizes, ranks, reason, capsys):
    parser = argparse.ArgumentParser()
    run.add_parser(parser.add_subparsers())
    arguments = parser.parse_args(
        ["run", "sweep", "--set=algorithm.kind=sgp", *options]
    )
    arguments.rank_nodes = [str(i) for i, n in enumerate(node_sizes) for _ in range(n)]
    study, _ = read_study_for_mpi(arguments, node_sizes, warn=True, fit_job=True)
    assert {trial.ranks for trial in study.trials} == ranks
    assert {t.ranks for t in study.trials if t.slowdown.factor == 10} == {max(ranks)}
    printed = capsys.readouterr().err
    assert reason in printed if reason else not printed

"""Regression detection between two sets of runs of the same configurations."""

import re
from dataclasses import replace
from functools import cache

import msgspec
import numpy as np
import pytest

from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.analysis.metrics.run_record import TargetMetrics
from dsgd_bench.analysis.regressions import compare_runs
from dsgd_bench.analysis.stats.paired import Significance
from dsgd_bench.cli import dispatch
from dsgd_bench.errors import ConfigError
from dsgd_bench.history.regression_report import RunComparison
from dsgd_bench.history.run_set import RunSet, read_runs
from tests.support import synthetic

CONFIGS, REPEATS = 16, 10
SHARED, NOISE = 0.1, 0.02
"""Standard deviations of the log time: per seed and per run."""

END = 4.0
"""Duration of a run on the toy cluster, in seconds."""


@cache
def config_runs(kind="allreduce", **settings):
    """Return identical runs of one configuration."""
    row = summarize(synthetic.make_trace(synthetic.make_trial(kind, **settings)))
    trials = (
        replace(row.trial, id=f"{row.trial.id}-{k}", repeat=k, seed=k)
        for k in range(REPEATS)
    )
    return [replace(row, trial=trial) for trial in trials]


def with_times(rows, seconds, **changes):
    """Return the runs with new times to target; None means never reached."""
    return [
        replace(row, target=TargetMetrics(at), **changes)
        for row, at in zip(rows, seconds, strict=True)
    ]


def before_and_after(rng, slower=()):
    """Return configurations before and after a change that slows some by a factor."""
    before, after = [], []
    for place in range(CONFIGS):
        rows = config_runs(factor=1.0 + place)
        seeds = rng.normal(0.0, SHARED, REPEATS)
        old, new = np.exp(seeds + rng.normal(0.0, NOISE, (2, REPEATS)))
        before += with_times(rows, old)
        after += with_times(rows, new * dict(slower).get(place, 1.0))
    return before, after


@pytest.mark.slow
def test_runs_of_the_same_commit_hardly_ever_differ():
    rng, wrong = np.random.default_rng(1), 0
    for _ in range(100):
        result = compare_runs(*before_and_after(rng))
        assert len(result) == CONFIGS
        wrong += any(
            change.significance is not Significance.INCONCLUSIVE for change in result
        )
    assert wrong <= 9  # at an error rate of 5 %, more has a probability of 3 %


def test_a_point_that_takes_a_tenth_longer_is_named_and_no_other():
    rng, result = np.random.default_rng(2), []
    for _ in range(20):
        before, after = before_and_after(rng, {7: 1.1})
        changes = compare_runs(before, after, tolerance=0.02)
        result.append([i for i, change in enumerate(changes) if change.is_regression])
        assert changes[7].significance is Significance.SLOWER
        assert changes[7].comparison.ratio.value == pytest.approx(1.1, abs=0.04)
    assert result.count([7]) >= 18


def test_what_is_surely_slower_by_less_than_is_allowed_is_not_beyond():
    before, after = before_and_after(np.random.default_rng(3), {7: 1.1})
    change = compare_runs(before, after, tolerance=0.15)[7]
    assert (change.significance, change.is_regression) == (Significance.SLOWER, False)


def test_only_the_same_point_is_compared_whatever_its_study_is_called():
    rows = config_runs()
    other = [replace(row, trial=replace(row.trial, study="new")) for row in rows]
    (change,) = compare_runs(
        [*rows, *config_runs(ranks=8)], [*other, *config_runs("adpsgd")]
    )
    assert change.after.first.trial.study == "new"
    simulated = [replace(row, fabric="virtual") for row in rows]
    assert compare_runs(rows, simulated) == []
    batch = msgspec.structs.replace(synthetic.make_trial().problem, batch=64)
    trial = msgspec.structs.replace(synthetic.make_trial(), problem=batch)
    assert compare_runs(rows, [summarize(synthetic.make_trace(trial))]) == []


def test_repeats_are_paired_by_number_and_seed_and_the_last_run_counts():
    rows = with_times(config_runs(), np.arange(1.0, REPEATS + 1))
    again = [replace(rows[3], target=TargetMetrics(99.0))]
    (change,) = compare_runs(rows, [*again, *reversed(rows)][:-1])
    assert change.comparison.ratio.count == REPEATS - 1
    assert change.comparison.ratio.low == change.comparison.ratio.high == 1.0
    later = {**rows[3].provenance, "time_utc": "2025-06-01T00:00:00Z"}
    (change,) = compare_runs(
        rows, [*(replace(row, provenance=later) for row in again), *rows]
    )
    assert change.comparison.ratio.high > 1.0


def test_runs_that_no_longer_reach_the_target_are_slower():
    rows = with_times(config_runs(), [1.0] * REPEATS)
    never = with_times(rows, [None] * REPEATS)
    (change,) = compare_runs(rows, never, tolerance=0.5)
    assert change.is_regression
    assert change.comparison.ratio.high == np.inf
    # a diverged run ends immediately, which must not count as faster
    soon = replace(rows[0].quality, curve=((0.1, 2.3),))
    lost = [replace(row, quality=soon, status="diverged") for row in never[:-1]]
    (change,) = compare_runs(rows, [*lost, never[-1]])
    assert change.significance is Significance.SLOWER


def test_without_a_target_that_any_run_reached_epochs_are_compared():
    (change,) = compare_runs(config_runs(target=1e-9), config_runs(target=1e-9))
    assert not change.to_target
    assert change.comparison.ratio.value == 1.0


def test_sets_without_a_common_point_are_refused_by_what_differs():
    before, after = (
        RunSet("a", tuple(config_runs())),
        RunSet("b", tuple(config_runs(factor=3.0))),
    )
    with pytest.raises(ConfigError, match=r"slowdown\.factor is 1 vs\. 3$") as caught:
        RunComparison.of(before, after)
    assert str(caught.value).startswith("a and b have no configuration in common")
    with pytest.raises(ConfigError, match="b has no valid finished run"):
        RunComparison.of(before, RunSet("b", ()))


@pytest.mark.usefixtures("any_trace_is_valid")
def test_every_trial_is_a_run_or_counted_as_left_out(tmp_path):
    folders = []
    for repeat in range(4):
        toy = synthetic.make_trace(synthetic.make_trial(repeat=repeat))
        toy.status = "crashed" if repeat == 0 else toy.status
        folders.append(synthetic.save(toy, tmp_path / "toy"))
    (folders[1] / "trace.h5").write_text("no trace")
    (folders[2] / "READY").unlink()
    result = read_runs(tmp_path)
    assert [row.trial.repeat for row in result.rows] == [3]
    assert (result.failed, result.invalid, result.unfinished) == (1, 1, 1)
    assert len(list(result.exclusion_messages())) == 3


# ---------------------------------------------------------------- the command


def save_study(
    folder, *, noise=0.0, kinds=("allreduce", "adpsgd"), repeats=6, commit="a"
):
    """Write a study with several repeats; return its folder."""
    for kind in kinds:
        for repeat in range(repeats):
            trial = synthetic.make_trial(kind, repeat=repeat)
            toy = synthetic.make_trace(trial, noise=noise, moments=200)
            toy.provenance["commit"] = {"hash": commit * 40, "dirty": False}
            synthetic.save(toy, folder / "toy")
    return folder / "toy"


@pytest.fixture
def compare(capsys, any_trace_is_valid):
    def run(*words):
        code = dispatch.main(["compare", *map(str, words)])
        output = capsys.readouterr()
        return code, output.out, output.err

    return run


@pytest.mark.slow
def test_the_command_shows_what_changed_and_what_else_differs(tmp_path, compare):
    before = save_study(tmp_path / "old", kinds=["allreduce", "ssgd"])
    after = save_study(
        tmp_path / "new", noise=0.2, commit="b", kinds=["allreduce", "adpsgd"]
    )
    code, output, _ = compare(before, after)
    assert code == 0
    assert re.search(
        r"^FOM after_over_before\[allreduce,ranks=4,\S+\] 1\.\d+ 1$", output, re.M
    )
    assert "FOM points_slower 1 count\n" in output
    assert re.search(r"^allreduce .* slower$", output, re.M)
    assert re.search(rf"^commit.hash +{'a' * 40} +{'b' * 40}$", output, re.M)
    assert "software.python" not in output, "it is the same"
    assert f"Only in {before}: ssgd,ranks=4" in output
    assert f"Only in {after}: adpsgd,ranks=4" in output


@pytest.mark.slow
def test_the_gate_closes_for_what_is_surely_slower_by_more_than_is_allowed(
    tmp_path, compare
):
    before = save_study(tmp_path / "old", kinds=["allreduce"])
    after = save_study(tmp_path / "new", kinds=["allreduce"], noise=0.3)
    assert compare(before, after)[0] == 0
    code, output, _ = compare(before, after, "--fail-above", "10%")
    assert code == 5
    assert output.splitlines()[-1].startswith(
        "Significantly slower by more than 10 %: allreduce,"
    )
    code, output, _ = compare(before, after, "--fail-above", "80%")
    assert code == 0
    assert output.endswith("Significantly slower by more than 80 %: none.\n")
    failed = after / next(iter(after.iterdir())).name
    (failed / "READY").unlink()
    (failed / "ERROR").write_text("rank 1 was killed")
    code, output, _ = compare(before, after, "--fail-above", "80%")
    assert code == 1
    assert f"Excluded from {after}: 1 trial that failed." in output


@pytest.mark.slow
def test_a_gate_that_could_never_close_is_refused(tmp_path, compare):
    few = save_study(tmp_path / "old", kinds=["allreduce"], repeats=5)
    code, _, output = compare(few, few, "--fail-above", "5%")
    assert code == 2
    assert "--fail-above could never fail: with 5 repeats of 1 configuration" in output
    assert output.endswith("set study.repeats to at least 6\n")
    with pytest.raises(SystemExit, match="2"):
        compare(few, few, "--fail-above", "0.05")

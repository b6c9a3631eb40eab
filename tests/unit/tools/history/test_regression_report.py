"""The before/after comparison of two sets of runs."""

import re

import pytest

from dsgd_bench.cli import dispatch
from dsgd_bench.errors import ConfigError
from dsgd_bench.tools.history.regression_report import RunComparison
from dsgd_bench.tools.history.run_set import RunSet
from tests.support.runs import synthetic
from tests.support.runs.regression_runs import config_runs


def test_disjoint_sets_are_rejected_with_their_differences():
    before, after = (
        RunSet("a", tuple(config_runs())),
        RunSet("b", tuple(config_runs(factor=3.0))),
    )
    with pytest.raises(ConfigError, match=r"slowdown\.factor is 1 vs\. 3$") as caught:
        RunComparison.of(before, after)
    assert str(caught.value).startswith("a and b have no configuration in common")
    with pytest.raises(ConfigError, match="b has no valid finished run"):
        RunComparison.of(before, RunSet("b", ()))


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
def test_command_shows_time_and_environment_changes(tmp_path, compare):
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
def test_fail_above_fails_on_a_significant_regression(tmp_path, compare):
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
def test_fail_above_is_rejected_with_too_few_repeats(tmp_path, compare):
    few = save_study(tmp_path / "old", kinds=["allreduce"], repeats=1)
    code, _, output = compare(few, few, "--fail-above", "5%")
    assert code == 2
    assert "--fail-above could never fail: one repeat gives no interval" in output
    assert output.endswith("set study.repeats to 3 or more\n")
    with pytest.raises(SystemExit, match="2"):
        compare(few, few, "--fail-above", "0.05")

"""Recommendations, through the ``recommend`` command."""

import argparse
import csv
import re
import sys
from pathlib import Path

import pytest

from dsgd_bench import problems
from dsgd_bench.cli import dispatch
from dsgd_bench.spec import argument_types
from dsgd_bench.study import plan
from dsgd_bench.tools.bench import options
from dsgd_bench.tools.recommender import condition_studies
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.timing.steady_state import measure_trial
from tests.support.paths import ROOT
from tests.support.studies.recommend_studies import (
    CUSTOM_STUDY,
    SOFTMAX_STUDY,
    TWO_ALGORITHMS_STUDY,
)


@pytest.fixture
def two_algorithms(tmp_path, monkeypatch):
    path = tmp_path / "two.toml"
    path.write_text(TWO_ALGORITHMS_STUDY)
    monkeypatch.setattr(condition_studies, "TEMPLATE_STUDY", path)
    monkeypatch.chdir(tmp_path)


@pytest.mark.slow
def test_winner_map_changes_with_the_straggler(two_algorithms, tmp_path, capsys):
    arguments = (
        "recommend --ranks 4 --model-bytes 1M -j 1 --no-tune "
        "--map slow=1:20,latency=1e-5:1e-4"
    )
    assert dispatch.main(arguments.split()) == 0
    said = capsys.readouterr().out.splitlines()
    rows = [line for line in said if re.match(r"(1|20) ", line)]
    assert rows[0].count("adpsgd") == 2
    assert (tmp_path / said[-1].removeprefix("figure: ")).is_file()
    assert dispatch.main(arguments.split()) == 0
    again = capsys.readouterr()
    assert again.out.splitlines() == said
    assert "This map is untuned" in again.out
    assert "finished" not in again.err  # nothing is run again


@pytest.mark.parametrize(
    ("axes", "said"),
    [
        ("latency,profile", "'profile' is not a map axis"),
        ("latencies,bandwidth", "did you mean 'latency'?"),
        ("latency", "does not name two axes"),
        ("latency,bandwidth=fast:1G", "'fast' is not a bit rate"),
        ("latency,bandwidth=1G", "bandwidth has one value"),
    ],
)
def test_rejects_invalid_map_axes(axes, said, capsys):
    with pytest.raises(SystemExit) as ended:
        dispatch.main(["recommend", "--ranks", "4", "--map", axes])
    assert ended.value.code == 2
    assert said in capsys.readouterr().err


@pytest.mark.parametrize("more", [[], ["--map", "bandwidth=1G:10G,latency=1e-5:1e-3"]])
@pytest.mark.slow
def test_warns_about_speeds_that_end_early(more, two_algorithms, tmp_path, capsys):
    (tmp_path / "speeds.csv").write_text("seconds,rank,factor\n0,0,1\n0.5,0,4\n")
    arguments = ["recommend", "--ranks", "4", "--slow", "speeds.csv", "--repeats", "1"]
    assert dispatch.main([*arguments, "-j", "1", "--no-tune", *more]) == 0
    assert "The entries of slowdown.speeds end at 0.500 s" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("rank,factor\n0,2", 'begins with "rank,factor"'),
        ("seconds,rank,factor\n", "has no rows below its header"),
        ("seconds,rank,factor\n0,0,fast", 'has "fast" at line 2 in column factor'),
        ("seconds,rank,factor\n0,0,0.5", "factor from 1 to 10000"),
        (None, "'speeds.csv' is neither WORKERS:FACTOR nor an existing file"),
    ],
)
def test_rejects_invalid_speeds_file(text, said, two_algorithms, tmp_path, capsys):
    if text is not None:
        (tmp_path / "speeds.csv").write_text(text)
    arguments = ["recommend", "--ranks", "4", "--slow", "speeds.csv"]
    with pytest.raises(SystemExit, match="2"):
        sys.exit(dispatch.main(arguments))
    [*_, last] = capsys.readouterr().err.splitlines()
    assert "speeds.csv" in last
    assert re.search(said, last)


def test_rejects_more_ranks_than_fit_in_memory(two_algorithms, monkeypatch, capsys):
    monkeypatch.setattr(plan.environment, "available_memory", lambda: 2**28)
    assert dispatch.main(["recommend", "--ranks", "5000", "-j", "1", "--no-tune"]) == 2
    said = capsys.readouterr().err
    assert re.search(r"on 5000 ranks.* needs about [\d.]+ GiB .* only 0.2 GiB is", said)


@pytest.mark.slow
def test_top_three_at_200_mbit_match_the_measurements():
    """The ranking uses time per epoch, because the links study has no target."""
    with (ROOT / "results" / "reference" / "links.csv").open() as file:
        measured = {
            row["algorithm"]: float(row["time_per_epoch [s]"])
            for row in csv.DictReader(file)
            if row["links"] == "200 Mbit/s"
        }
    requested = Conditions(ranks=4, bandwidth=200e6, bytes=2**22, gradient_time=0.168)
    taken = {
        trial.algorithm.kind: measure_trial(trial).step_seconds
        for trial in condition_studies.build_study(requested, 1).trials
        if trial.algorithm.kind in measured
    }
    both = measured.keys() & taken.keys()
    assert len(both) == 9
    first = (sorted(both, key=each.__getitem__)[:3] for each in (measured, taken))
    assert {*next(first)} == {*next(first)} == {"adpsgd-waitfree", "swift", "osgp"}


def test_simulated_model_need_not_fit_in_memory(monkeypatch):
    monkeypatch.setattr(options.environment, "available_memory", lambda: 10**6)
    assert argument_types.parse_size("280G") == 280 * argument_types.GIB
    with pytest.raises(argparse.ArgumentTypeError, match="available memory"):
        options.parse_allocatable_size("2M")


@pytest.mark.parametrize(
    ("batch", "arguments", "status", "said"),
    [
        ("16", "--target 1.5 --links 1:100K", 0, "Local SGD took"),
        ("16", "--target 0", 0, "Missed the target within the budget"),
        ("16", "", 2, "mine.toml has no target"),
        ("[8, 16]", "--target 1", 2, "mine.toml sweeps its problem"),
        ("16", "--target 99", 2, "the initial model already meets the target"),
        ("16", "--target 99 --map slow=1:2,bandwidth=1G:2G", 2, "the initial model"),
        ("16", "--target 1 --trials 4 --map slow,bandwidth", 2, "a map is not tuned"),
        ("16", "--target nan", 2, "target is NaN"),
        ("16", "--target 1 --links 100M", 2, "write 1:100M"),
        ("16", "--target 1 --links 5:100M", 2, "5 slow links were requested"),
        ("16", "--target 1 --slow 5:2", 2, "5 slow workers were requested"),
    ],
)
@pytest.mark.usefixtures("two_algorithms")
@pytest.mark.slow
def test_custom_study_is_ranked_or_rejected(batch, arguments, status, said, capsys):
    Path("mine.toml").write_text(
        CUSTOM_STUDY.replace("16", batch) + "[tune]\ntrials = 4"
    )
    command = f"recommend --ranks 2 -j 1 --repeats 1 --study mine.toml {arguments}"
    with pytest.raises(SystemExit, match=str(status)):
        sys.exit(dispatch.main([*command.split(), "--gradient-time=0.3"]))
    assert said in "".join(capsys.readouterr())


@pytest.mark.slow
def test_rejects_target_that_any_initial_model_meets(tmp_path, capsys):
    study = tmp_path / "mine.toml"
    study.write_text(SOFTMAX_STUDY.replace("softmax", "mlp").replace("20 }", "1 }"))
    losses = []
    for trial in condition_studies.build_study(
        Conditions(ranks=2, study=str(study)), 3
    ).trials:
        problem = problems.make(trial.problem, trial.seed)
        losses.append(problem.evaluate([problem.initial()])[0].loss)
    target = sum(sorted(set(losses))[:2]) / 2
    command = f"recommend --ranks 2 -j 1 --gradient-time 0.3 --target {target}"
    arguments = [*command.split(), "--trials=4"]
    assert dispatch.main([*arguments, f"--study={study}", f"--results={tmp_path}"]) == 2
    assert "the initial model already meets the target" in capsys.readouterr().err

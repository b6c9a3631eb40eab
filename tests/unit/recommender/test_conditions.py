"""The study behind ``recommend``, and the winner map over two conditions."""

import argparse
import csv
import re
import sys
from pathlib import Path

import pytest

import dsgd_bench as db
from dsgd_bench import problems
from dsgd_bench.bench import options
from dsgd_bench.cli import dispatch
from dsgd_bench.config import conditions, read_study
from dsgd_bench.config.conditions import Conditions
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec import argument_types
from dsgd_bench.spec.network import (
    PRESETS,
    AllReduceSpec,
    LinkSpec,
    NetworkSpec,
    OperationSpec,
)
from dsgd_bench.study import plan
from dsgd_bench.study.plan import model_bytes
from tests.support.paths import ROOT

TWO_ALGORITHMS_STUDY = """
[study]
ranks = 2
budget = { steps = 10 }
[problem]
kind = "quadratic"
samples = 10_000
batch = 2
[algorithm]
kind = ["allreduce", "adpsgd"]
[compute]
mode = "emulated"
seconds = 0.1
[slowdown]
kind = "constant"
"""


@pytest.fixture
def two_algorithms(tmp_path, monkeypatch):
    path = tmp_path / "two.toml"
    path.write_text(TWO_ALGORITHMS_STUDY)
    monkeypatch.setattr(conditions, "STUDY", path)
    monkeypatch.chdir(tmp_path)


def test_latency_and_rate_take_the_place_of_those_of_the_profile():
    result = Conditions(ranks=4, profile="ethernet-25", latency=5e-3).network()
    preset = PRESETS["ethernet-25"]
    assert (result.inter_node.latency, result.inter_node.bandwidth) == (
        5e-3,
        preset.inter_node.bandwidth,
    )
    assert result.intra_node == preset.intra_node


@pytest.mark.parametrize(
    ("latency", "rate", "get", "allreduce"),
    [
        (1e-5, 1e10, (1e-4, 8e9), (1e-3, 1e9)),  # its own values change nothing
        (1e-5, 5e9, (1e-4, 4e9), (1e-3, 5e8)),
        (1e-3, 1e10, (2.08e-3, 8e9), (1e-3, 1e9)),
        (0.0, 1e10, (8e-5, 8e9), (5e-4, 1e9)),
    ],
)
def test_what_a_profile_has_measured_follows_latency_and_rate(
    monkeypatch, latency, rate, get, allreduce
):
    far = LinkSpec(1e-5, 1e-5, 1e10, {"get": OperationSpec(1e-4, 8e9)})
    probed = NetworkSpec(
        inter_node=far, allreduce=AllReduceSpec(seconds=1e-3, bandwidth=1e9)
    )
    monkeypatch.setattr(conditions.networks, "named", lambda *_: probed)
    result = Conditions(4, latency=latency, bandwidth=rate).network()
    moved = result.inter_node.operations["get"]
    assert (moved.seconds, moved.bandwidth) == pytest.approx(get)
    assert (result.allreduce.seconds, result.allreduce.bandwidth) == pytest.approx(
        allreduce
    )


def test_a_map_has_all_combinations_and_what_was_asked(two_algorithms):
    requested = Conditions(ranks=4, profile="ethernet-25", slow=3.0)
    result = conditions.map_of(requested, {"slow": (), "bandwidth": (1e9, 1e10)}, 1)
    cells = {(t.slowdown.factor, t.network.inter_node.bandwidth) for t in result.trials}
    assert cells == {(slow, r) for slow in (1, 2, 3, 4, 10) for r in (1e9, 1e10)}
    assert len(result.trials) == 2 * len(cells)
    assert result.name == "two-slow-rate"


def test_ranks_that_vary_share_one_problem(two_algorithms):
    result = conditions.map_of(Conditions(4), {"ranks": (4, 400), "slow": (1, 2)}, 1)
    assert len({str(trial.problem) for trial in result.trials}) == 1


@pytest.mark.slow
def test_who_is_first_changes_with_the_slow_worker(two_algorithms, tmp_path, capsys):
    arguments = (
        "recommend --ranks 4 --model-bytes 1M -j 1 --map slow=1:20,latency=1e-5:1e-4"
    )
    assert dispatch.main(arguments.split()) == 0
    said = capsys.readouterr().out.splitlines()
    rows = [line for line in said if re.match(r"(1|20) ", line)]
    assert rows[0].count("adpsgd") == 2
    assert (tmp_path / said[-1].removeprefix("figure: ")).is_file()
    assert dispatch.main(arguments.split()) == 0
    assert capsys.readouterr() == ("\n".join([*said, ""]), "")  # nothing is run again


@pytest.mark.parametrize(
    ("axes", "said"),
    [
        ("latency,profile", "'profile' is not a map axis"),
        ("latencies,rate", "did you mean 'latency'?"),
        ("latency", "does not name two axes"),
        ("latency,bandwidth=fast:1G", "'fast' is not a number"),
        ("latency,bandwidth=1G", "bandwidth has one value"),
    ],
)
def test_a_map_that_cannot_be_is_one_sentence(axes, said, capsys):
    with pytest.raises(SystemExit) as ended:
        dispatch.main(["recommend", "--ranks", "4", "--map", axes])
    assert ended.value.code == 2
    assert said in capsys.readouterr().err


def test_a_file_says_who_is_slow_when(two_algorithms, tmp_path):
    (tmp_path / "speeds.csv").write_text("seconds,rank,factor\n0,0,8\n60,0,1\n")
    requested = Conditions(ranks=4, speeds=tmp_path / "speeds.csv")
    for trial in conditions.study(requested, 1).trials:
        assert trial.slowdown.kind == "recorded"
        assert trial.slowdown.speeds == ("0,0,8", "60,0,1")
    with pytest.raises(ConfigError, match="a map cannot vary it"):
        conditions.map_of(requested, {"slow": (1, 2), "bandwidth": (1e9, 1e10)}, 1)


@pytest.mark.parametrize("more", [[], ["--map", "rate=1G:10G,latency=1e-5:1e-3"]])
@pytest.mark.slow
def test_speeds_that_end_too_early_are_named(more, two_algorithms, tmp_path, capsys):
    (tmp_path / "speeds.csv").write_text("seconds,rank,factor\n0,0,1\n0.5,0,4\n")
    arguments = ["recommend", "--ranks", "4", "--slow", "speeds.csv", "--repeats", "1"]
    assert dispatch.main([*arguments, "-j", "1", *more]) == 0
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
def test_a_file_of_speeds_that_cannot_be_is_one_sentence(
    text, said, two_algorithms, tmp_path, capsys
):
    if text is not None:
        (tmp_path / "speeds.csv").write_text(text)
    arguments = ["recommend", "--ranks", "4", "--slow", "speeds.csv"]
    with pytest.raises(SystemExit, match="2"):
        sys.exit(dispatch.main(arguments))
    [*_, last] = capsys.readouterr().err.splitlines()
    assert "speeds.csv" in last
    assert re.search(said, last)


def test_more_workers_than_memory_are_refused_with_both_figures(
    two_algorithms, monkeypatch, capsys
):
    monkeypatch.setattr(plan.environment, "available_memory", lambda: 2**28)
    assert dispatch.main(["recommend", "--ranks", "5000", "-j", "1"]) == 2
    said = capsys.readouterr().err
    assert re.search(r"on 5000 ranks.* needs about [\d.]+ GiB .* only 0.2 GiB is", said)


@pytest.mark.parametrize(
    ("requested", "said"),
    [
        ({"ranks": 0}, "ranks is 0 but must be an integer"),
        ({"ranks": 4, "slow": 0.5}, "slow is 0.5 but must be a number at least 1"),
        ({"ranks": 4, "profile": 3}, "profile is 3 but must be a string"),
    ],
)
def test_what_no_machine_can_be_is_refused_by_name(requested, said):
    with pytest.raises(ConfigError, match=re.escape(said)):
        Conditions(**requested)


def test_conditions_beside_end_when_the_first_should_have_been_there():
    requested = Conditions(ranks=4, gradient_time=0.1)
    quicker, slower, uneven = conditions.variations(requested)
    assert conditions.slower(requested, quicker) == 1
    assert conditions.slower(requested, slower) == conditions.VARIATION
    assert conditions.slower(requested, uneven) == conditions.VARIATION
    [*_, calm] = conditions.variations(uneven)
    assert not calm.slows
    assert conditions.slower(uneven, calm) == 1


@pytest.mark.slow
def test_the_first_three_on_links_of_200_mbit_are_those_that_were_measured(tmp_path):
    """The ranking uses time per epoch, because the links study has no target."""
    with (ROOT / "results" / "reference" / "links-bare.csv").open() as file:
        measured = {
            row["algorithm"]: float(row["time_per_epoch [s]"])
            for row in csv.DictReader(file)
            if row["links"] == "200 Mbit/s"
        }
    requested = Conditions(ranks=4, bandwidth=200e6, bytes=2**22, gradient_time=0.168)
    result = db.simulate(
        conditions.study(requested, 1), results=tmp_path, progress=False
    )
    points = result.points
    taken = dict(zip(points["algorithm"], points["time_per_epoch"], strict=True))
    both = measured.keys() & taken.keys()
    assert len(both) == 9
    first = (sorted(both, key=each.__getitem__)[:3] for each in (measured, taken))
    assert {*next(first)} == {*next(first)} == {"adpsgd-waitfree", "swift", "osgp"}


def test_latency_between_nodes_needs_several(monkeypatch):
    shared = NetworkSpec(ranks_per_node=8)
    monkeypatch.setattr(conditions.networks, "named", lambda *_: shared)
    with pytest.raises(ConfigError, match="all 4 ranks are on one"):
        Conditions(4, latency=1e-3).network()


def test_a_model_need_not_fit_into_the_memory_here(monkeypatch):
    monkeypatch.setattr(options.environment, "available_memory", lambda: 10**6)
    assert argument_types.parse_size("280G") == 280 * argument_types.GIB
    with pytest.raises(argparse.ArgumentTypeError, match="available memory"):
        options.parse_allocatable_size("2M")


CUSTOM_STUDY = """
[study]
ranks = [2, 8]
budget = { epochs = 1.0 }
zip = [["ranks", "network.preset"]]
[problem]
kind = "softmax"
data = "generated"
samples = 640
batch = 16
[algorithm]
kind = ["allreduce", "localsgd"]
[slowdown]
kind = "constant"
ranks = [1]
factor = [2, 5]
[compute]
mode = "emulated"
seconds = [0.1, 0.2]
[network]
preset = ["ethernet-10", "ethernet-100"]
"""


def test_a_study_of_ones_own_gives_the_job_and_not_the_machine(tmp_path):
    path = tmp_path / "mine.toml"
    path.write_text(CUSTOM_STUDY + "[measure]\ntarget = { accuracy = 0.9 }")
    requested = Conditions(3, "ethernet-25", study=path, target=0.7, link_bandwidth=1e8)
    result = conditions.study(requested, 1)
    assert result.name == "recommend-mine"
    kinds = sorted(t.algorithm.kind for t in result.trials)
    assert kinds == ["allreduce", "independent", "localsgd"]
    for trial in result.trials:
        assert (trial.ranks, trial.slowdown.factor, trial.budget.epochs) == (3, 1, 1)
        assert trial.network == PRESETS["ethernet-25"]  # the model has its own size
        assert (trial.slowdown.links.ranks, trial.slowdown.links.bandwidth) == (
            (0,),
            1e8,
        )
        assert (trial.measure.target_loss, trial.measure.target_accuracy) == (0.7, None)
    cells = conditions.map_of(requested, {"bytes": (), "slow": (1, 2)}, 1).trials
    own = model_bytes(result.trials[0])
    assert {t.network.wire_bytes for t in cells} == {*conditions.VALUES["bytes"], own}


@pytest.mark.parametrize(
    ("batch", "arguments", "status", "said"),
    [
        ("16", "--target 2.2 --links 1:100K", 0, "localsgd reaches the target first"),
        ("16", "--target 0", 0, "Missed the target within the budget"),
        ("16", "", 2, "mine.toml has no target"),
        ("[8, 16]", "--target 1", 2, "mine.toml sweeps its problem"),
        ("16", "--target 99", 2, "the initial model already meets the target"),
        ("16", "--target 99 --map slow=1:2,rate=1G:2G", 2, "the initial model"),
        ("16", "--target nan", 2, "target is NaN"),
        ("16", "--target 1 --links 100M", 2, "write 1:100M"),
        ("16", "--target 1 --links 5:100M", 2, "5 slow links were requested"),
        ("16", "--target 1 --slow 5:2", 2, "5 slow workers were requested"),
    ],
)
@pytest.mark.usefixtures("two_algorithms")
@pytest.mark.slow
def test_a_study_of_ones_own_is_ranked_or_refused(
    batch, arguments, status, said, capsys
):
    Path("mine.toml").write_text(CUSTOM_STUDY.replace("16", batch))
    command = f"recommend --ranks 2 -j 1 --repeats 1 --study mine.toml {arguments}"
    with pytest.raises(SystemExit, match=str(status)):
        sys.exit(dispatch.main(command.split()))
    assert said in "".join(capsys.readouterr())


@pytest.mark.parametrize(("own", "ends"), [("steps = 9", 20), ("seconds = 5", 5)])
def test_a_study_that_is_cut_short_never_gets_more_than_its_budget(own, ends, tmp_path):
    (tmp_path / "two.toml").write_text(
        TWO_ALGORITHMS_STUDY.replace("steps = 10", own) + "factor = 2"
    )
    short = conditions.ending(read_study(tmp_path / "two.toml"), 20.0)
    assert {trial.budget.seconds for trial in short.trials} == {ends}


@pytest.mark.slow
def test_a_target_that_one_repeat_of_three_starts_at_is_refused(tmp_path, capsys):
    study = tmp_path / "mine.toml"
    study.write_text(SOFTMAX_STUDY.replace("softmax", "mlp").replace("20 }", "1 }"))
    losses = []
    for trial in conditions.study(Conditions(ranks=2, study=str(study)), 3).trials:
        problem = problems.make(trial.problem, trial.seed)
        losses.append(problem.evaluate([problem.initial()])[0].loss)
    target = sum(sorted(set(losses))[:2]) / 2
    arguments = f"recommend --ranks 2 -j 1 --target {target}".split()
    assert dispatch.main([*arguments, f"--study={study}", f"--results={tmp_path}"]) == 2
    assert "the initial model already meets the target" in capsys.readouterr().err


SOFTMAX_STUDY = """
[study]
ranks = 4
budget = { steps = 20 }
[problem]
kind = "softmax"
data = "generated"
features = 20
samples = 1000
batch = 16
[optimizer]
lr = 1.5
[algorithm]
kind = ["sgp", "asgd"]
[measure]
target = { loss = 0.9 }
"""


@pytest.mark.slow
def test_what_would_change_the_verdict_is_what_asking_there_gives(tmp_path):
    """The slowdown starts at a time that only runs with slow gradients reach."""
    study, speeds = tmp_path / "mine.toml", tmp_path / "speeds.csv"
    study.write_text(SOFTMAX_STUDY)
    speeds.write_text("seconds,rank,factor\n3,0,100\n3,1,10\n3,2,10\n")
    here, there = (
        db.recommend(
            Conditions(
                4, bytes=10**8, gradient_time=gradient, study=study, speeds=speeds
            ),
            repeats=1,
            results=tmp_path,
            progress=False,
        )
        for gradient in (0.3, 1.2)
    )
    assert (here.order[0], there.order[0]) == ("sgp", "asgd")
    assert "The winner would be asgd with a gradient time of 1.2 s" in here.changes


@pytest.mark.slow
def test_a_competitive_control_is_reported_first_and_not_recommended(tmp_path):
    study = tmp_path / "mine.toml"
    study.write_text(SOFTMAX_STUDY)
    requested = Conditions(4, bytes=10**8, bandwidth=1e8, study=study)
    result = db.recommend(requested, repeats=1, results=tmp_path, progress=False)
    times = result.results.points
    assert times["algorithm"][times["time_to_target"].argmin()] == "independent"
    assert repr(result).startswith("This workload does not need communication")
    assert "independent (control)" in repr(result)
    assert sorted(result.order) == ["asgd", "sgp"]
    assert "independent" not in result.verdict + result.changes


def test_a_study_with_only_the_control_is_rejected(tmp_path):
    study = tmp_path / "mine.toml"
    study.write_text(SOFTMAX_STUDY.replace('["sgp", "asgd"]', '"independent"'))
    with pytest.raises(ConfigError, match="has only the control"):
        conditions.study(Conditions(4, study=study), 1)


@pytest.mark.parametrize("ranks", [1, 2, 3, 128, 129, 6000])
@pytest.mark.slow
def test_the_stand_in_has_one_control_and_enough_samples_for_any_ranks(ranks):
    trials = conditions.study(Conditions(ranks, target=0.9), 1).trials
    [control] = [t for t in trials if t.algorithm.kind == "independent"]
    problem = control.problem
    assert 8 <= ranks * problem.batch <= problem.settings["samples"]
    assert control.measure.target_loss == 0.9


def test_the_slow_worker_beside_none_is_one():
    [*_, uneven] = conditions.variations(Conditions(4, slow_ranks=3))
    assert (uneven.slow_ranks, uneven.slow) == (1, conditions.VARIATION)

"""The warnings about a pilot's target, its searches, and multiplied rates."""

from types import SimpleNamespace

import msgspec
import pytest

from dsgd_bench.analysis.aggregation import group_runs, run_without_trace
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.config import read_study
from dsgd_bench.report.collect import CollectedTrials
from dsgd_bench.report.warnings import pilot
from dsgd_bench.spec.contenders import RateSearch
from dsgd_bench.trace.pilot_record import PilotRecord, SearchFailure


def collect(folder, ranks, algorithm="sgp", **factors):
    trial = SimpleNamespace(
        ranks=ranks,
        algorithm=algorithm,
        choice=None,
        origins={"rate": "pilot", "target": "pilot"},
        factors={"problem.kind": "torch", "measure.target.loss": 2.0} | factors,
    )
    return CollectedTrials(folder, rows=[SimpleNamespace(trial=trial)])


@pytest.mark.parametrize(
    ("ranks", "steps", "advice"),
    [
        (8, 160, None),
        (8, 0, None),
        (9, 160, "add --target-steps 1600"),
        (32, 1600, None),
    ],
)
def test_an_early_target_is_named_above_8_ranks(tmp_path, ranks, steps, advice):
    (tmp_path / "pilot").mkdir()
    for name, target, own_steps in ("a", 2.0, steps), ("other", 1.0, 5000):
        chosen = PilotRecord(target, 0.1, None, target_steps=own_steps)
        (tmp_path / "pilot" / f"{name}.json").write_bytes(msgspec.json.encode(chosen))
    lines = list(pilot.check_early_target(collect(tmp_path, ranks)))
    assert [advice in line for line in lines] == ([True] if advice else [])


@pytest.mark.parametrize(("kind", "every"), [("diloco", 50), ("dasgd", 1)])
def test_only_a_row_with_local_steps_is_named(tmp_path, kind, every):
    collected = collect(tmp_path, 4, kind, **{"algorithm.every": every})
    lines = list(pilot.check_unsearched_period(collected))
    assert ["DiLoCo" in line for line in lines] == ([True] if every > 1 else [])


def write_record(folder, target, **fields):
    (folder / "pilot").mkdir()
    chosen = PilotRecord(target, None, None, **fields)
    (folder / "pilot" / "a.json").write_bytes(msgspec.json.encode(chosen))


@pytest.mark.parametrize(
    ("target", "is_on_plateau", "count"),
    [(2.0, True, 1), (2.0, False, 0), (1.0, True, 0)],
)
def test_only_the_plateau_of_the_present_target_is_named(
    tmp_path, target, is_on_plateau, count
):
    write_record(tmp_path, target, is_on_plateau=is_on_plateau)
    assert len(list(pilot.check_plateau(collect(tmp_path, 4)))) == count


@pytest.mark.parametrize(
    ("kind", "target", "count"), [("sgp", 2.0, 1), ("sgp", 1.0, 0), ("dasgd", 2.0, 0)]
)
def test_a_failed_search_of_a_present_row_is_named(tmp_path, kind, target, count):
    failure = SearchFailure(kind, 10, target, "memory ran out")
    write_record(tmp_path, None, failures=(failure,))
    lines = list(pilot.check_failed_searches(collect(tmp_path, 10)))
    assert len(lines) == count
    assert all("SGP on 10 ranks" in x and "memory ran out" in x for x in lines)


@pytest.mark.parametrize(
    ("search", "reason"),
    [
        (RateSearch((0.1,), epochs=(1.0,)), None),
        (RateSearch((0.1,), epochs=(None,)), "missed the target"),
        (RateSearch((0.1,), failure="memory ran out"), "memory ran out"),
    ],
)
def test_a_contender_has_the_failure_of_its_own_search(tmp_path, search, reason):
    collected = collect(tmp_path, 4)
    collected.rows[0].trial.choice = SimpleNamespace(role="candidate", search=search)
    lines = list(pilot.check_failed_searches(collected))
    assert [reason in line for line in lines] == ([True] if reason else [])


def list_runs(study):
    return [
        run_without_trace(trial, study="study", status="reached", reason="")
        for trial in study.trials
    ]


STUDY = {
    "study": {"ranks": 4, "reference_ranks": 4, "budget": {"steps": 24}},
    "problem": {"kind": "softmax"},
    "optimizer": {"kind": "adamw", "lr": 0.01, "scaling": "auto"},
    "algorithm": {"kind": ["allreduce", "sgp"]},
    "tune": {"pilot": True, "reuse": "sweep-2"},
    "pilot": {"target_loss": 1.0, "target_steps": 12},
}


@pytest.mark.parametrize(
    ("optimizer", "own_rate", "challenge"),
    [("adamw", 0.01, "lr=0.02"), ("adamw", 0.02, None), ("sgd", 0.01, None)],
)
def test_a_multiplied_rate_gets_a_challenge(optimizer, own_rate, challenge):
    algorithms = [{"kind": "allreduce", "optimizer": {"lr": own_rate}}, {"kind": "sgp"}]
    study = read_study(STUDY | {"algorithm": algorithms}, {"optimizer.kind": optimizer})
    configs = compare_configs(group_runs(list_runs(study)))
    lines = list(pilot.check_multiplied_rate(configs))
    assert [x.endswith(challenge) for x in lines] == ([True] if challenge else [])


@pytest.mark.parametrize("ranks", [2, 4, 8, 16])
def test_the_challenge_gives_all_reduce_the_rivals_applied_rate(ranks):
    tables = STUDY | {"optimizer": {"kind": "adamw", "lr": 0.01}}
    sizes = [f"study.ranks={ranks}", "study.reference_ranks=8"]
    runs = list_runs(read_study(tables, sizes))
    (rival,) = (run for run in runs if not run.trial.is_all_reduce)
    (line,) = pilot.check_multiplied_rate(compare_configs(group_runs(runs)))
    assert f"SGP {ranks**0.5:.3g} times the rate of all-reduce" in line

    challenge = line.split(" --set ")[1:]
    (challenger,) = list_runs(read_study(tables, [*sizes, *challenge]))
    applied = [run.trial.training.optimizer.lr for run in (challenger, rival)]
    assert applied[0] == pytest.approx(applied[1], rel=0.01)
    configs = compare_configs(group_runs([challenger, rival]))
    assert not list(pilot.check_multiplied_rate(configs))

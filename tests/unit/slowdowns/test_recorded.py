"""Slowdowns from a file: parsing, storage in the trial, and timing."""

from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from dsgd_bench.analysis import labels
from dsgd_bench.config import read_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.problems import make
from dsgd_bench.slowdowns import Slowdown, recorded, slow_ranks
from dsgd_bench.spec.trial import SlowdownSpec, Trial
from dsgd_bench.trial.worker import TrialWorker

SPEEDS = """seconds,rank,factor
0,1,2
0.5, 1, 4

0.25,0,1
1,1,1
1,9,3
"""

STUDY: dict[str, Any] = {
    "study": {"ranks": 2, "budget": {"steps": 9}},
    "problem": {"kind": "quadratic", "dimension": 4, "samples": 64, "batch": 4},
    "algorithm": {"kind": "adpsgd"},
    "compute": {"mode": "emulated", "seconds": 0.1},
    "slowdown": {"kind": "recorded", "speeds": "speeds.csv"},
}


@pytest.fixture
def trial(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Trial:
    """Return a trial whose slowdown file has since been deleted."""
    monkeypatch.chdir(tmp_path)
    file = tmp_path / "speeds.csv"
    file.write_text(SPEEDS)
    (actual,) = read_study(STUDY).trials
    file.unlink()
    return actual


def test_trial_stores_the_recorded_factors(trial: Trial) -> None:
    assert trial.slowdown.speeds == ("0,1,2", "0.5,1,4", "0.25,0,1", "1,1,1", "1,9,3")
    assert labels.slowdown_label(trial) == "up to 4x over time on ranks 1, 9"
    assert slow_ranks(trial.slowdown, 2) == (1,)


def test_factor_holds_until_next_entry() -> None:
    spec = SlowdownSpec("recorded", speeds=("0.5,1,4", "0.2,1,2", "1,1,1"))
    slow, other = (Slowdown(spec, seed=0, rank=rank) for rank in (1, 0))
    times = [0.0, 0.2, 0.49, 0.5, 1.0, 99.0]
    assert [slow.factor(7, at) for at in times] == [1, 2, 2, 4, 1, 1]
    assert {other.factor(7, at) for at in times} == {1}
    assert slow.factor(7) == 4, "a watchdog must bear the longest"


def test_gradient_times_follow_the_file(trial: Trial) -> None:
    problem = make(trial.problem, trial.seed)

    def work(fabric: Fabric) -> list[float]:
        worker, x, ended = TrialWorker(trial, problem, fabric), problem.initial(), []
        fabric.ledger.open()
        for _ in range(6):
            worker.gradient(x, out=x.copy())
            ended.append(fabric.ledger.close_step(loss=0.0, samples=4))
        return ended

    fast, slow = World(2).run(work)
    assert fast == pytest.approx([0.1, 0.2, 0.3, 0.4, 0.5, 0.6])
    assert slow == pytest.approx([0.2, 0.4, 0.7, 1.025, 1.125, 1.225])


@pytest.mark.parametrize(
    ("speeds", "message"),
    [
        ("none.csv", "slowdown.speeds: none.csv cannot be read"),
        ("other.csv", 'other.csv begins with "rank,factor"'),
        (["0,1,0.5"], 'slowdown.speeds has "0,1,0.5": write seconds, a rank and a'),
        (["0,1"], 'slowdown.speeds has "0,1"'),
        (["1.2.3,1,2"], 'slowdown.speeds has "1.2.3,1,2"'),
        ([], "slowdown.speeds is missing for kind recorded"),
    ],
)
def test_rejects_invalid_speeds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, speeds: object, message: str
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "other.csv").write_text("rank,factor\n1,2\n")
    study = STUDY | {"slowdown": {"kind": "recorded", "speeds": speeds}}
    with pytest.raises(ConfigError) as raised:
        read_study(study)
    assert message in str(raised.value)


def test_recording_is_parsed_once_for_all_ranks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    spec = SlowdownSpec("recorded", speeds=tuple(f"7.25,{r},{r + 1}" for r in range(9)))
    parse = Mock(wraps=recorded._parse_entry)
    monkeypatch.setattr(recorded, "_parse_entry", parse)
    factors = [Slowdown(spec, seed=0, rank=rank).factor(0, 8.0) for rank in range(9)]
    assert factors == list(range(1, 10))
    assert slow_ranks(spec, 9) == tuple(range(1, 9))
    assert parse.call_count == 9

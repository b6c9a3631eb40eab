"""The warnings about a pilot's target and periods."""

from types import SimpleNamespace

import pytest

from dsgd_bench.report.collect import CollectedTrials
from dsgd_bench.report.warnings import pilot
from dsgd_bench.study.pilot import record


def collect(folder, ranks, algorithm="sgp", **factors):
    trial = SimpleNamespace(
        ranks=ranks,
        algorithm=algorithm,
        origins={"rate": "pilot", "target": "pilot"},
        factors={"problem.kind": "torch", "measure.target.loss": 2.0} | factors,
    )
    return CollectedTrials(folder, runs=[SimpleNamespace(trial=trial)])


@pytest.mark.parametrize(
    ("ranks", "steps", "advice"),
    [
        (8, 160, None),
        (8, 0, None),
        (9, 160, "add --target-steps 1600"),
        (9, 0, "use a new folder"),
        (32, 1600, None),
    ],
)
def test_an_early_or_earlier_pilot_is_named_above_8_ranks(
    tmp_path, ranks, steps, advice
):
    (tmp_path / "pilot").mkdir()
    for name, target, own_steps in ("a", 2.0, steps), ("other", 1.0, 5000):
        chosen = record.PilotRecord(target, 0.1, None, target_steps=own_steps)
        record.write(tmp_path / "pilot" / f"{name}.json", chosen)
    lines = list(pilot.check_early_target(collect(tmp_path, ranks)))
    assert [advice in line for line in lines] == ([True] if advice else [])


@pytest.mark.parametrize(("kind", "every"), [("diloco", 50), ("dasgd", 1)])
def test_only_a_row_with_local_steps_is_named(tmp_path, kind, every):
    collected = collect(tmp_path, 4, kind, **{"algorithm.every": every})
    lines = list(pilot.check_unsearched_period(collected))
    assert ["DiLoCo" in line for line in lines] == ([True] if every > 1 else [])

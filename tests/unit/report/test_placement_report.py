"""Report sections on rank placement and on MPI bugs that may have affected a run."""

from typing import Any

import msgspec
import pytest

from dsgd_bench import report
from dsgd_bench.host.placement import LocalPlacement, combine_placements
from tests.support import synthetic


def placements(*cores: str) -> Any:
    """Return the placement of ranks on one node, as stored in a trace."""
    result = [
        LocalPlacement(host="node1", cpus=core, cores=core, threads=1, gpu="")
        for core in cores
    ]
    return msgspec.to_builtins(combine_placements(result))


def study_with_provenance(tmp_path, **provenance):
    """Return the report's only study, of one toy run with this provenance."""
    toy = synthetic.run(synthetic.trial(ranks=4))
    toy.provenance = {**synthetic.PROVENANCE, **provenance}
    synthetic.save(toy, tmp_path / "toy")
    (result,) = report.read_report(tmp_path / "toy").studies
    return result


def warnings_of_kind(result, kind: str) -> list[str]:
    return [warning.text for warning in result.warnings if warning.kind == kind]


def test_the_page_shows_which_cores_every_rank_had(tmp_path):
    result = study_with_provenance(tmp_path, placement=placements("0", "1", "2", "3"))
    assert result.provenance["node node1"] == (
        "rank 0 on cpus 0; rank 1 on cpus 1; rank 2 on cpus 2; rank 3 on cpus 3"
    )
    assert "placement" not in result.provenance
    assert warnings_of_kind(result, "oversubscribed") == []


def test_ranks_pinned_to_one_core_are_counted(tmp_path):
    pinned = placements("0", "0", "2", "3")
    result = study_with_provenance(tmp_path, placement=pinned, oversubscribed=True)
    (text,) = warnings_of_kind(result, "oversubscribed")
    assert text.startswith("4 ranks (2 of them sharing cores)")


def test_ranks_that_take_turns_on_a_gpu_are_counted(tmp_path):
    gpu = {"name": "some", "mps": False, "ranks": 2}
    (text,) = warnings_of_kind(
        study_with_provenance(tmp_path / "turns", gpus=[gpu, gpu]), "shared-gpus"
    )
    assert text.startswith("2 ranks shared one GPU without")
    for number, better in enumerate(({**gpu, "mps": True}, {**gpu, "ranks": 1})):
        result = study_with_provenance(tmp_path / str(number), gpus=[better, better])
        assert warnings_of_kind(result, "shared-gpus") == []


def test_a_known_bug_is_named_once_with_the_runs_that_could_meet_it(tmp_path):
    result = study_with_provenance(
        tmp_path, known_bugs=["some/project#1: it hangs: use another"]
    )
    (text,) = warnings_of_kind(result, "known-bugs")
    assert text.startswith("1 of 1 runs may be affected by")
    assert "some/project#1" in text
    assert (
        warnings_of_kind(
            study_with_provenance(tmp_path / "other", known_bugs=[]), "known-bugs"
        )
        == []
    )


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("placement", "node1"),
        ("placement", [1, 2]),
        ("gpus", 5),
        ("gpus", [{"ranks": "two", "mps": False}]),
        ("known_bugs", 5),
        ("oversubscribed", "yes"),
        ("cores", "many"),
    ],
)
@pytest.mark.slow
def test_a_trace_of_odd_provenance_is_unreadable_and_the_others_are_reported(
    tmp_path, name, value
):
    for repeat, odd in enumerate(({}, {name: value})):
        toy = synthetic.run(synthetic.trial(repeat=repeat))
        toy.provenance = {**synthetic.PROVENANCE, **odd}
        synthetic.save(toy, tmp_path / "toy")
    (result,) = report.read_report(tmp_path / "toy").studies
    assert [row.status for row in result.rows] == ["reached", "unreadable"]
    assert f"$.{name}" in result.rows[1].reason

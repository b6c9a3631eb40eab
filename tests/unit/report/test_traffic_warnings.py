"""The warning about links that carried more than the recorded bytes."""

from dataclasses import replace

import pytest

from tests.support.marked_runs import RANK_RATE, marked_runs, report_of

OPEN_MPI = {"mpi_library": "Open MPI v5.0.11"}


def print_answer(algorithm, ratios, provenance=OPEN_MPI, model_bytes=10**8):
    runs = marked_runs(algorithm, [4 * RANK_RATE] * 3, provenance=provenance)
    counted = [
        replace(
            run, traffic=replace(run.traffic, nic_ratio=ratio, model_bytes=model_bytes)
        )
        for run, ratio in zip(runs, ratios, strict=True)
    ]
    return " ".join(report_of(counted).brief().split())


@pytest.mark.parametrize(
    ("algorithm", "provenance", "names_component"),
    [
        ("dasgd", OPEN_MPI, True),
        ("adpsgd", OPEN_MPI, True),
        ("allreduce", OPEN_MPI, False),
        ("dasgd", OPEN_MPI | {"environment": {"OMPI_MCA_osc": "ucx"}}, False),
        ("dasgd", {"mpi_library": "MPICH Version: 5.0.2"}, False),
    ],
)
def test_answer_states_the_excess_and_its_cause(algorithm, provenance, names_component):
    answer = print_answer(algorithm, [1.9, 2.0, 2.1], provenance)
    assert f"! The links carried more than the recorded bytes of {algorithm}" in answer
    assert "(2.0 times), which can change the ranking" in answer
    assert ("osc/rdma" in answer) == names_component


@pytest.mark.parametrize(
    ("ratios", "model_bytes"),
    [([1.0, 1.1, 5.0], 10**8), ([None] * 3, 10**8), ([2.0] * 3, 1000)],
    ids=["one disturbed run", "no counters", "tiny model"],
)
def test_weak_evidence_gives_no_warning(ratios, model_bytes):
    assert "links carried" not in print_answer("dasgd", ratios, model_bytes=model_bytes)

"""The answer of the standard benchmark if some forms have failed."""

from dataclasses import replace

import pytest

from dsgd_bench.analysis.metrics.run_environment import RunEnvironment
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.io.trial_folder import NOT_RUN
from dsgd_bench.tools.standard.report.failed_rows import suggest_setting
from tests.support.runs.marked_runs import (
    SLOWDOWNS,
    marked_runs,
    report_of,
    typical_runs,
)

OPEN_MPI, MPICH = (
    {"mpi_library": "Open MPI v5.0.10"},
    {"mpi_library": "MPICH Version: 5.0"},
)


def crash(run, reason="rank 1 was killed by SIGSEGV"):
    return RunMetrics(run.trial, "crashed", reason, "mpi")


def answer(*configs):
    report = report_of(*configs)
    winners = [verdict.record()["row"] for verdict in report.studies[0].verdicts]
    return " ".join(report.brief().split()), winners


@pytest.mark.slow
@pytest.mark.parametrize("failed", ["allreduce", "adpsgd", "dasgd", "sgp", "odsgd"])
@pytest.mark.parametrize("finished", [0, 1, 8])
def test_the_other_rows_are_ranked_as_if_the_failed_one_were_absent(failed, finished):
    runs = typical_runs([4], provenance=MPICH)
    own = [run for run in runs if run.trial.algorithm.startswith(failed)]
    others = [run for run in runs if not run.trial.algorithm.startswith(failed)]
    first_form = [run for run in own if run.trial.algorithm == own[0].trial.algorithm]
    kept = first_form[:finished]
    lost = [crash(run) for run in own if all(run is not each for each in kept)]
    text, winners = answer(others, kept, lost)
    assert all(winners)
    assert winners == answer(others)[1]
    assert f"The ranking lacks {failed}, which failed" in text
    assert ("no row is known to beat allreduce" in text) == (failed == "allreduce")
    advice = "Try export MPIR_CVAR_CH4_NETMOD=ofi UCX_MEM_EVENTS=n."
    assert text.count(f"SIGSEGV. {advice}") == 1


@pytest.mark.slow
def test_a_row_keeps_its_other_form():
    faster = [marked_runs("osgp", [5000] * 3, condition=x) for x in SLOWDOWNS.values()]
    pilot, first, *rest = (run for runs in faster for run in runs)
    lost = [crash(run, NOT_RUN) for run in rest]
    text, winners = answer(typical_runs([4]), [pilot, *lost, crash(first)])
    assert winners == answer(typical_runs([4]))[1]
    assert "The ranking lacks" not in text
    assert "sgp (overlapped) failed on 4 nodes" in text
    assert "SIGSEGV. The row shows another form, which may be weaker." in text


@pytest.mark.parametrize(
    ("kind", "cause", "provenance", "setting"),
    [
        ("adpsgd", "", OPEN_MPI, "OMPI_MCA_osc=^ucx"),
        ("osgp", "", OPEN_MPI | {"environment": {"OMPI_MCA_osc": "^ucx"}}, "another"),
        ("sgp", "", OPEN_MPI, "OMPI_MCA_pml=ob1"),
        (
            "dasgd",
            "",
            OPEN_MPI | {"known_bugs": ["ompi#1: do this"]},
            "ompi#1: do this",
        ),
        ("adpsgd", "", {"gpu_transport": {"windows": "ipc"}}, 'transport = "staged"'),
        ("adpsgd", "", {"mpi_library": "CRAY MPICH version 8.1"}, "one rank per node"),
        ("sgp", "rank 1 was killed by SIGKILL", MPICH, "fewer ranks per node"),
        (
            "allreduce",
            "",
            {"gpu_collectives": {"library": "nccl"}},
            'collectives = "mpi"',
        ),
    ],
)
def test_the_setting_suits_the_cause_and_the_machine(kind, cause, provenance, setting):
    runs = marked_runs("allreduce", [1000], provenance=provenance)
    assert setting in suggest_setting(kind, cause, runs)


def test_one_node_can_leave_shared_memory():
    runs = marked_runs("sgp", [1000], nodes=1, per_node=4)
    shared = [replace(run, provenance={"transport": "shared"}) for run in runs]
    assert suggest_setting("adpsgd", "", shared) == "--transport mpi"


@pytest.mark.slow
def test_a_handicap_of_the_losing_side_is_a_doubt():
    origin = RunEnvironment(host_kernels=["numpy"])
    runs = typical_runs([4])
    fair = report_of(runs).studies[0].verdicts
    slowed = (
        report_of([replace(run, origin=origin) for run in runs]).studies[0].verdicts
    )
    assert "significant" in {verdict.certainty for verdict in fair}
    assert "significant" not in {verdict.certainty for verdict in slowed}
    assert "ran without the compiled kernels" in slowed[0].sentence

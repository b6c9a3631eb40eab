"""Verdicts and advice of the RMA progress test."""

import pytest

from dsgd_bench.spec.machine_profile import ProgressMeasurement
from dsgd_bench.tools.probe import rma_progress


def classify_get(
    **verdicts: tuple[float, float],
) -> dict[str, dict[str, ProgressMeasurement]]:
    """Return the results for ``put`` and ``get`` on each kind of window."""
    alone = {flavor: {"put": 1e-5, "get": t[0]} for flavor, t in verdicts.items()}
    after = {flavor: {"put": 1e-5, "get": t[1]} for flavor, t in verdicts.items()}
    return rma_progress.classify_operations(alone, after)


QUICK, WAITED = 1e-5, 0.06


@pytest.mark.parametrize(
    ("times", "verdict"),
    [
        ((QUICK, QUICK), "passive"),
        ((QUICK, WAITED), "passive"),
        ((WAITED, QUICK), "needs-progress"),
        ((WAITED, WAITED), "none"),
    ],
)
def test_classifies_times_without_and_with_the_progress_thread(times, verdict):
    answers = classify_get(allocate=times, create=(QUICK, QUICK))["allocate"]
    alone, with_thread = times
    assert answers["get"] == ProgressMeasurement(alone, with_thread, verdict)
    assert answers["put"].verdict == "passive"


def test_no_advice_if_nothing_waits():
    result = classify_get(allocate=(QUICK, QUICK), create=(QUICK, QUICK))
    assert rma_progress.suggest_remedies({"near": result}, "mpich") == ()


def test_warns_if_only_created_windows_wait():
    result = classify_get(allocate=(QUICK, QUICK), create=(WAITED, QUICK))
    (message,) = rma_progress.suggest_remedies({"near": result}, "mpich")
    assert message.startswith("near: get wait only in MPI_Win_create windows")


@pytest.mark.parametrize(
    ("family", "setting"),
    [("mpich", "MPIR_CVAR_ASYNC_PROGRESS=1"), ("cray", "MPICH_ASYNC_PROGRESS=1")],
)
def test_advice_names_the_progress_setting_of_the_library(family, setting):
    result = classify_get(allocate=(WAITED, QUICK), create=(WAITED, QUICK))
    (message,) = rma_progress.suggest_remedies({"far": result}, family)
    assert message.startswith("far: get need a progress thread")
    assert f" {setting}," in message


def test_reports_operations_that_wait_despite_the_thread():
    result = classify_get(allocate=(WAITED, WAITED), create=(WAITED, WAITED))
    (message,) = rma_progress.suggest_remedies({"far": result}, "openmpi")
    assert "even with a progress thread" in message

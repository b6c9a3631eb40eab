"""Trials that pause, from the command line: status, kills, groups and the report."""

import signal

import numpy as np
import pytest

from dsgd_bench.analysis.verification.invariants import verify_trace
from dsgd_bench.trace.progress import LatestEpoch
from dsgd_bench.trace.reader import open_trace
from tests.integration.cli.command_line import TIMEOUT_SECONDS, launched_by, wait_until
from tests.support.processes import process_table
from tests.support.studies.failing_algorithms import inject, list_faults
from tests.support.workloads.plugin_algorithms import PLUGINS

STUDY = """
[study]
ranks = 4
budget = { epochs = 4 }

[problem]
kind = "mlp"
data = "generated"
samples = 6000
batch = 100

[measure]
evaluate_every = 1

[compute]
mode = "emulated"
seconds = 0.002

[[algorithm]]
kind = "sgp"
"""

CURVES = ("moment_samples", "accuracy_of_mean", "loss_of_mean")


def only_trace(folder):
    (path,) = folder.glob("*/*/trace.h5")
    return open_trace(path)


@pytest.mark.slow
@pytest.mark.library
def test_a_killed_trial_shows_its_epoch_and_resumes(dsgd_bench):
    study = dsgd_bench.study(text=STUDY)
    options = "--set", "study.ranks=2"
    folder = dsgd_bench.folder_of(study, options[1])
    in_second_epoch = inject("sgp:hang:step-40:all")
    running = dsgd_bench.start("run", study, *options, **in_second_epoch)
    wait_until(lambda: list_faults(dsgd_bench.folder))
    process_table.send(signal.SIGKILL, [pid for pid, _ in launched_by(running.pid)])
    running.communicate(timeout=TIMEOUT_SECONDS)
    latest, status = LatestEpoch.read(folder), dsgd_bench("status", folder.parent)
    assert "epoch 1 of 4 after" in status.stdout
    assert "resumes" in status.stdout
    assert f"accuracy {latest.values['accuracy']:.4g}, training loss" in status.stdout
    for results in ("results", "whole"):
        process = dsgd_bench("run", study, *options, "--results", results)
        assert process.returncode == 0, process.stderr
    parts, whole = (only_trace(dsgd_bench.folder / f) for f in ("results", "whole"))
    assert len(parts.interruptions) == 1
    for name in (*CURVES, "loss"):
        np.testing.assert_array_equal(parts[name], whole[name], name)
    assert not [path for path in folder.iterdir() if path.is_dir()]


@pytest.mark.slow
@pytest.mark.library
@pytest.mark.parametrize(
    ("kind", "group"), [("ssgd", 2), ("allreduce-bucketed", 2), ("sgp", 1)]
)
def test_all_ranks_together_find_the_simulators_accuracies(dsgd_bench, kind, group):
    study = dsgd_bench.study(text=STUDY.replace("sgp", kind))
    options = (
        "--set",
        f"study.ranks_per_worker={group}",
        "--set",
        "problem.dtype=float64",
    )
    for command in ("run", "simulate"):
        process = dsgd_bench(command, study, *options, "--results", command)
        assert process.returncode == 0, process.stderr
        assert verify_trace(only_trace(dsgd_bench.folder / command)).failed == ()
    measured, simulated = (
        only_trace(dsgd_bench.folder / f) for f in ("run", "simulate")
    )
    assert len(measured["moment_time"]) == 5
    for name in CURVES:
        np.testing.assert_allclose(measured[name], simulated[name], rtol=1e-9)


@pytest.mark.slow
@pytest.mark.library
@pytest.mark.parametrize(
    ("kind", "ranks"), [("allreduce", 1), ("adpsgd", 3), ("ssgd", 3)]
)
def test_a_trial_on_mpi_stops_at_its_target(dsgd_bench, kind, ranks):
    measure = "[measure]\nstop_at_target = true\ntarget = { accuracy = 0.3 }"
    text = STUDY.replace("sgp", kind).replace("[measure]", measure)
    options = "--set", f"study.ranks={ranks}", "--set", "study.budget.epochs=200"
    process = dsgd_bench("run", dsgd_bench.study(text=text), *options)
    assert process.returncode == 0, process.stderr
    trace = only_trace(dsgd_bench.folder / "results")
    assert trace.time_to_target.seconds is not None
    assert trace["moment_samples"][-1] < 200 * trace.epoch_samples
    assert verify_trace(trace).failed == ()


@pytest.mark.exhaustive
def test_the_report_has_the_curve_and_the_cost_of_the_pauses(dsgd_bench):
    straggler = '[slowdown]\nkind = "constant"\nranks = [1]\nfactor = 10\n'
    study = dsgd_bench.study(text=STUDY.replace("sgp", "adpsgd") + straggler)
    assert "evaluation: every epoch, on all" in dsgd_bench("plan", study).stdout
    process = dsgd_bench("simulate", study)
    assert process.returncode == 0
    assert "  accuracy  samples/s" in process.stdout
    report = dsgd_bench("report", "results", "--verbose", PYTHONPATH="")  # all figures
    assert "Raise measure.evaluate_every" in " ".join(report.stdout.split())
    (table,) = dsgd_bench.folder.rglob("*-epochs.csv")
    values = [float(row.split(",")[-1]) for row in table.read_text().splitlines()[1:]]
    expected = only_trace(dsgd_bench.folder / "results")["accuracy_of_mean"]
    assert values == pytest.approx(expected.tolist())


@pytest.mark.slow
def test_pauses_do_not_fail_the_check_of_a_servers_traffic(dsgd_bench):
    study = dsgd_bench.study(text=STUDY.replace("sgp", "ssgd"))
    assert dsgd_bench("simulate", study).returncode == 0
    (report,) = dsgd_bench.folder.rglob("report.md")
    assert "in 2 of 2 cases** The total traffic of the servers" in report.read_text()


@pytest.mark.slow
def test_a_simulation_ends_once_the_target_has_held(dsgd_bench):
    settings = "stop_at_target = true\nsave_models = true\ntarget = { loss = 1e3 }\n"
    study = dsgd_bench.study(
        text=STUDY.replace("[measure]\n", f"[measure]\n{settings}")
    )
    dsgd_bench("simulate", study)
    trace = only_trace(dsgd_bench.folder / "results")
    assert (trace.status, len(trace["moment_time"])) == ("reached", 1)
    assert len(list(trace.path.parent.glob("model-*"))) == 2


@pytest.mark.slow
def test_a_plug_in_that_loses_state_cannot_pause(dsgd_bench):
    (dsgd_bench.folder / "plugins.py").write_text(PLUGINS)
    study = dsgd_bench.study(text=STUDY.replace("sgp", "plugins.py:lost_momentum"))
    process = dsgd_bench("plan", study)
    assert process.returncode == 2
    assert "would lose state at every pause" in process.stderr

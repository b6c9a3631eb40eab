"""The shipped sweep with an easy target, from its options to its estimated speedup."""

import csv
import io
import json
from contextlib import chdir, redirect_stdout
from statistics import geometric_mean

import pytest

from dsgd_bench.api.simulated_seeds import SEEDS_VARIABLE
from dsgd_bench.cli import dispatch
from dsgd_bench.host import environment
from dsgd_bench.trace.reader import open_trace
from tests.support.runs.summaries import read_verdicts

RANKS, FACTOR, SEEDS = 4, 4, 8
GRADIENT_SECONDS, BATCH, EPOCH_SAMPLES = 0.004, 2, 1536

COMMAND = (
    *("simulate", "sweep", f"--nodes={RANKS}", f"--slowdowns={FACTOR}x,delays"),
    *("--set=measure.target.loss=1.5", "--set=study.budget.samples=280"),
    *("--set=optimizer.lr=0.4", "--set=forms.accumulation=[1]", "-j1"),
)

GRADIENTS_PER_STEP_TIME = {
    "allreduce": RANKS / FACTOR,
    "odsgd-colocated": RANKS / FACTOR,
    "sgp": RANKS / FACTOR,
    "adpsgd": RANKS - 1 + 1 / FACTOR,
    "dasgd": RANKS - 1 + 1 / FACTOR,
}
"""Gradients of all ranks with the straggler, in the time of one healthy gradient."""


@pytest.fixture(scope="module")
def sweep(tmp_path_factory):
    """Return the results folder and the printed answer."""
    home, output = tmp_path_factory.mktemp("sweep"), io.StringIO()
    with pytest.MonkeyPatch.context() as patch, chdir(home), redirect_stdout(output):
        for name in environment.THREAD_VARIABLES:  # commands set these variables
            patch.setenv(name, "1")
        patch.setenv(SEEDS_VARIABLE, str(SEEDS))
        patch.setattr(
            "dsgd_bench.report.report._draw_figures", lambda *_, **__: ([], [])
        )
        assert dispatch.main(COMMAND) == 0
    return home / "results/sweep", " ".join(output.getvalue().split())


def read_rows(folder, verdict):
    """Return the rows of ``summary.csv`` in a verdict's condition, by algorithm."""
    rows = csv.DictReader((folder / "summary.csv").read_text().splitlines())
    return {x["algorithm"]: x for x in rows if x["slowdown"] == verdict["slowdown"]}


def read_seeds(folder, kind):
    """Return the simulated epochs to the target of an algorithm under random delays."""
    for path in folder.glob("*/seeds.json"):
        trial = open_trace(path.with_name("trace.h5")).trial
        if (trial.algorithm.kind, trial.slowdown.kind) == (kind, "heavy-tailed"):
            return json.loads(path.read_text())["epochs"]
    return []


def test_a_straggler_holds_up_only_the_synchronous_algorithms(sweep):
    folder, _ = sweep
    rows = read_rows(folder, read_verdicts(folder)[0])
    rows = {name.partition(",")[0]: row for name, row in rows.items()}
    for kind, gradients in GRADIENTS_PER_STEP_TIME.items():
        expected = EPOCH_SAMPLES / BATCH / gradients * GRADIENT_SECONDS
        epochs = float(rows[kind]["epochs_to_target [1]"])
        per_epoch = float(rows[kind]["time_per_epoch [s]"])
        assert per_epoch == pytest.approx(expected, rel=0.1), kind
        seconds = float(rows[kind]["time_to_target [s]"])
        assert seconds == pytest.approx(epochs * per_epoch, rel=0.1), kind


def test_the_least_time_wins_by_its_ratio_to_the_rival(sweep):
    folder, _ = sweep
    verdicts = read_verdicts(folder)
    assert len(verdicts) == 2
    for verdict in verdicts:
        rows = read_rows(folder, verdict)
        times = {name: float(row["time_to_target [s]"]) for name, row in rows.items()}
        assert verdict["winner"] == min(times, key=times.get)
        ratio = times[verdict["rival"]] / times[verdict["winner"]]
        assert verdict["speedup"] == pytest.approx(ratio, rel=1e-3)
        assert not verdict["doubts"]


def test_random_delays_get_an_estimate_from_the_stored_seeds(sweep):
    folder, answer = sweep
    straggler, delays = read_verdicts(folder)
    assert straggler["estimate_withheld"] is delays["estimate_withheld"] is None
    rows, times = read_rows(folder, delays), []
    for kind in delays["estimated_baseline"], delays["estimated_leader"]:
        epochs = read_seeds(folder, kind)
        assert len(set(epochs)) == delays["estimate_seeds"] == SEEDS
        times.append(geometric_mean(epochs) * float(rows[kind]["time_per_epoch [s]"]))
    speedup = delays["estimated_speedup"]
    assert speedup == pytest.approx(times[0] / times[1], rel=0.01)
    low, high = delays["estimated_speedup_interval"]
    assert 1 < low < speedup < high
    assert f"{speedup:.2f} ({low:.2f} to {high:.2f})" in answer

"""Studies with workers of several ranks: stopping, the watchdog and failing members."""

import numpy as np
import pytest

from dsgd_bench.io.trial_folder import ERROR
from dsgd_bench.study.ranks import stopping
from dsgd_bench.trace import reader
from tests.integration.cli.command_line import TIMEOUT_SECONDS, wait_until
from tests.integration.cli.test_stopped_runs import has_started
from tests.support.studies.failing_algorithms import inject
from tests.support.studies.small_study import small_study

pytestmark = pytest.mark.slow

IN_PAIRS = ("--set", "study.ranks_per_worker=2")


@pytest.mark.exhaustive
def test_a_stopped_trial_resumes_and_idle_ranks_outlast_the_watchdog(dsgd_bench):
    """The second rank of the server's group is idle for longer than the timeout."""
    text = small_study("ssgd", ranks=4, budget="steps = 300", seconds=0.05)
    machine = dsgd_bench.machine("watchdog = 10.0\n")
    command = ("run", dsgd_bench.study(text=text), "--machine", machine, *IN_PAIRS)
    stop, results = dsgd_bench.folder / "STOP", dsgd_bench.folder / "results" / "tiny"
    variables = {stopping.STOP_VARIABLE: str(stop)}
    running = dsgd_bench.start(*command, **variables)
    wait_until(has_started(results))
    stop.touch()
    _, errors = running.communicate(timeout=TIMEOUT_SECONDS)
    assert running.returncode == 75, errors
    stop.unlink()
    process = dsgd_bench(*command, **variables)
    assert process.returncode == 0, process.stdout + process.stderr
    assert "DSGD_BENCH_RESULT OK" in process.stdout
    trace = reader.open_trace(next(results.glob("*/trace.h5")))
    assert len(trace.interruptions) == 1
    np.testing.assert_array_equal(trace["samples_done"], [300 * 2 * 32, 0])
    assert np.nansum(trace["group_bytes"]) == 300 * 2 * trace.model_bytes


@pytest.mark.parametrize(
    ("fault", "message"),
    [("raise", "rank 1 raised OSError"), ("suspend", "has made no progress")],
)
def test_a_failing_member_ends_the_job(dsgd_bench, fault, message):
    study = dsgd_bench.study(text=small_study(budget="seconds = 60.0"))
    folder = dsgd_bench.folder_of(study, IN_PAIRS[1])
    broken = inject(f".*:{fault}:flushed:1")
    machine = dsgd_bench.machine("watchdog = 8.0\n")
    process = dsgd_bench("run", study, "--machine", machine, *IN_PAIRS, **broken)
    assert process.returncode == 1
    assert message in (folder / ERROR).read_text()


def test_all_ranks_share_the_evaluation_of_a_shared_sample(dsgd_bench):

    study = dsgd_bench.study(text=small_study(ranks=4, budget="steps = 24"))
    command = ("run", study, *IN_PAIRS, "--set", "measure.shared_sample=false,true")
    kinds, target = "algorithm.kind=allreduce,sgp", "measure.target.loss=2.0"
    process = dsgd_bench(*command, "--set", kinds, "--set", target)
    assert process.returncode == 0, process.stdout + process.stderr
    traces = map(reader.open_trace, dsgd_bench.folder.glob("results/tiny/*/trace.h5"))
    runs = {(x.trial.algorithm.kind, x.trial.measure.shared_sample): x for x in traces}
    for kind in ("allreduce", "sgp"):
        alone, shared = runs[kind, False], runs[kind, True]
        assert shared.time_to_target.samples > 0
        assert shared["loss_of_mean"][-1] == pytest.approx(alone["loss_of_mean"][-1])
        assert shared["local_loss"][:, -1] == pytest.approx(alone["local_loss"][:, -1])
    alone, shared = runs["allreduce", False], runs["allreduce", True]
    losses = dict(zip(alone["copy_steps"][0], alone["loss_of_mean"], strict=True))
    for step, loss in zip(shared["copy_steps"][0], shared["loss_of_mean"], strict=True):
        assert loss == pytest.approx(losses.get(step, loss))

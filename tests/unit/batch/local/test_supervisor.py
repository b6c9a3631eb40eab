"""The supervisor runs local jobs in order, requeues them and enforces time limits."""

import multiprocessing
import os
import signal

import pytest

from dsgd_bench.batch import job_env
from dsgd_bench.batch.local import VARIABLES, supervisor, tickets
from tests.support.processes.local_queue import Queue, wait_until

WAIT_FOR_GO_FILE = "for _ in {1..3000}; do [ -e go ] && break; sleep 0.02; done\n"
"""Shell code that waits, with a timeout, for a file that the test creates."""


def test_runs_jobs_one_at_a_time_in_submission_order(queue: Queue) -> None:
    queue.submit("a", f"say begins; {WAIT_FOR_GO_FILE} say ends")
    queue.submit("b", "say runs; exit 3")
    queue.submit("c", "say runs; exit 4")  # a missed target is a result
    wait_until(queue.lines)
    assert queue.states() == {"a": "running", "b": "pending", "c": "pending"}
    (queue.folder / "go").touch()
    queue.ends(a="completed", b="failed", c="completed")
    assert queue.lines() == ["a begins", "a ends", "b runs", "c runs"]


def test_requeues_a_stopped_job_behind_waiting_jobs(
    queue: Queue,
) -> None:
    again = f"{WAIT_FOR_GO_FILE} say ${VARIABLES.restarts}; exit 75"
    queue.submit("a", again, restarts=1)
    queue.submit("b", again)
    (queue.folder / "go").touch()
    queue.ends(a="stopped", b="stopped")
    assert queue.lines() == ["a 0", "b 0", "a 1"]


def test_terminates_and_requeues_a_job_at_its_time_limit(
    queue: Queue,
) -> None:
    sleeps = f"[ ${VARIABLES.restarts} = 0 ] && say sleeps && exec sleep 600"
    queue.submit("a", f"{sleeps}; say wakes", restarts=1)
    queue.submit("b", "say runs")
    wait_until(queue.lines)
    os.kill(queue.numbers["a"], signal.SIGALRM)  # as when the time limit expires
    queue.ends(a="completed", b="completed")
    assert queue.lines() == ["a sleeps", "b runs", "a wakes"]


def test_cancels_pending_jobs_immediately_and_running_jobs_gracefully(
    queue: Queue,
) -> None:
    waits = WAIT_FOR_GO_FILE.replace("-e go", f'-e "${job_env.STOP_VARIABLE}"')
    queue.submit("a", f"say begins; {waits} say stops; exit 75", restarts=5)
    queue.submit("b", "say runs")
    wait_until(queue.lines)
    os.kill(queue.numbers["b"], signal.SIGTERM)
    wait_until(lambda: queue.states()["b"] == "cancelled")
    os.kill(queue.numbers["a"], signal.SIGTERM)
    queue.ends(a="cancelled", b="cancelled")
    assert queue.lines() == ["a begins", "a stops"]


@pytest.mark.slow
def test_kills_a_script_that_ignores_signals(
    queue: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "KILL_GRACE_SECONDS", 1)
    folder = queue.write("a", "trap '' TERM; sleep 600; sleep 600", limit="00:00:01")
    job = supervisor.JobSupervisor(folder, tickets.enqueue("study-1-a"))
    process = multiprocessing.get_context("fork").Process(target=job.supervise)
    process.start()
    process.join(60)
    assert process.exitcode == 0
    assert (folder / supervisor.OUTCOME_FILE).read_text() == "timeout"


def test_next_job_waits_for_the_script_of_a_killed_supervisor(queue: Queue) -> None:
    queue.submit("a", f"say begins; {WAIT_FOR_GO_FILE} say ends")
    queue.submit("b", "say runs")
    wait_until(queue.lines)
    os.kill(queue.numbers["a"], signal.SIGKILL)
    os.waitpid(queue.numbers["a"], 0)
    assert queue.states() == {"a": "running", "b": "pending"}
    (queue.folder / "go").touch()
    queue.ends(a="gone", b="completed")
    assert queue.lines() == ["a begins", "a ends", "b runs"]

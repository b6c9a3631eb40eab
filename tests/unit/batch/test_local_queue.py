"""The local job queue runs jobs in order, regardless of how each one ends."""

import multiprocessing
import os
import platform
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from msgspec import structs

from dsgd_bench import cli
from dsgd_bench.batch import job_env, records, states
from dsgd_bench.batch.local import VARIABLES, supervisor, tickets
from dsgd_bench.batch.local.system import LOG_FILE, LocalQueue
from dsgd_bench.batch.script import SCRIPT_FILE
from dsgd_bench.cli import dispatch
from dsgd_bench.config import read_machine
from dsgd_bench.errors import ConfigError
from dsgd_bench.study import stopping

LONG_LIMIT = "01:00:00"

WAIT_FOR_GO_FILE = "for _ in {1..3000}; do [ -e go ] && break; sleep 0.02; done\n"
"""Shell code that waits, with a timeout, for a file that the test creates."""


class Queue:
    """Helper that submits self-logging scripts and reports their job states."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.said = folder / "said"
        self.jobs: dict[Path, records.JobRecord] = {}
        self.numbers: dict[str, int] = {}

    def submit(self, name: str, script: str, **asked: Any) -> None:
        """Submit a script in which `say` logs the job name and its arguments."""
        folder = self.write(name, script, **asked)
        job = LocalQueue().submit(folder, self.jobs[folder]).job
        self.numbers[name] = int(job)

    def write(
        self, name: str, script: str, limit: str = LONG_LIMIT, restarts: int = 0
    ) -> Path:
        """Write the files that ``submit`` stores for a job; return its folder."""
        folder = self.folder / name
        folder.mkdir()
        say = f'cd {self.folder}; say() {{ echo {name} "$@" >>said; }}\n'
        (folder / SCRIPT_FILE).write_text(say + script)
        record = records.JobRecord(
            job="",
            submitted="",
            ranks=1,
            nodes=1,
            jobs=1,
            time=limit,
            trials=(),
            name=f"study-1-{name}",
            cluster=platform.node(),
            system="local",
            restarts=restarts,
        )
        record.write(folder)
        self.jobs[folder] = record
        return folder

    def states(self) -> dict[str, str]:
        """Return the state of each job by its name."""
        reported = LocalQueue().states(self.jobs)
        return {folder.name: state for folder, state in reported.items()}

    def ends(self, **expected: str) -> None:
        """Wait until all jobs have ended and check their final states."""
        wait_until(lambda: not any(map(states.is_active, self.states().values())))
        logs = [(folder / LOG_FILE).read_text() for folder in self.jobs]
        assert self.states() == expected, logs

    def lines(self) -> list[str]:
        """Return the lines that the scripts have logged."""
        return self.said.read_text().splitlines() if self.said.exists() else []


def wait_until(condition: Callable[[], object]) -> None:
    end = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < end, "nothing happened within a minute"
        time.sleep(0.02)


@pytest.fixture
def queue(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Queue]:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    result = Queue(tmp_path)
    yield result
    for number in result.numbers.values():
        with suppress(ProcessLookupError):
            os.kill(number, signal.SIGKILL)
        with suppress(ChildProcessError):
            os.waitpid(number, 0)


def test_jobs_run_one_after_the_other_in_their_order(queue: Queue) -> None:
    queue.submit("a", f"say begins; {WAIT_FOR_GO_FILE} say ends")
    queue.submit("b", "say runs; exit 3")
    queue.submit("c", "say runs")
    wait_until(queue.lines)
    assert queue.states() == {"a": "running", "b": "pending", "c": "pending"}
    (queue.folder / "go").touch()
    queue.ends(a="completed", b="failed", c="completed")
    assert queue.lines() == ["a begins", "a ends", "b runs", "c runs"]


def test_a_job_that_has_stopped_goes_on_when_the_others_had_their_turn(
    queue: Queue,
) -> None:
    again = f"{WAIT_FOR_GO_FILE} say ${VARIABLES.restarts}; exit 75"
    queue.submit("a", again, restarts=1)
    queue.submit("b", again)
    (queue.folder / "go").touch()
    queue.ends(a="stopped", b="stopped")
    assert queue.lines() == ["a 0", "b 0", "a 1"]


def test_a_job_is_ended_at_its_time_limit_and_goes_on_at_its_next_turn(
    queue: Queue,
) -> None:
    sleeps = f"[ ${VARIABLES.restarts} = 0 ] && say sleeps && exec sleep 600"
    queue.submit("a", f"{sleeps}; say wakes", restarts=1)
    queue.submit("b", "say runs")
    wait_until(queue.lines)
    os.kill(queue.numbers["a"], signal.SIGALRM)  # as when the time limit expires
    queue.ends(a="completed", b="completed")
    assert queue.lines() == ["a sleeps", "b runs", "a wakes"]


def test_a_job_that_waits_is_cancelled_at_once_and_one_that_runs_may_stop(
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
def test_a_script_that_minds_no_signals_is_killed(
    queue: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "KILL_GRACE_SECONDS", 1)
    folder = queue.write("a", "trap '' TERM; sleep 600; sleep 600", limit="00:00:01")
    keep = supervisor.JobSupervisor(folder, tickets.enqueue("study-1-a")).keep
    process = multiprocessing.get_context("fork").Process(target=keep)
    process.start()
    process.join(60)
    assert process.exitcode == 0
    assert (folder / supervisor.OUTCOME_FILE).read_text() == "timeout"


def test_after_a_killed_job_the_next_one_waits_for_its_script(queue: Queue) -> None:
    queue.submit("a", f"say begins; {WAIT_FOR_GO_FILE} say ends")
    queue.submit("b", "say runs")
    wait_until(queue.lines)
    os.kill(queue.numbers["a"], signal.SIGKILL)
    os.waitpid(queue.numbers["a"], 0)
    assert queue.states() == {"a": "running", "b": "pending"}
    (queue.folder / "go").touch()
    queue.ends(a="gone", b="completed")
    assert queue.lines() == ["a begins", "a ends", "b runs"]


def test_strange_files_among_the_tickets_hold_up_no_job(queue: Queue) -> None:
    queue.submit("a", "say runs")
    queue.ends(a="completed")
    (place,) = queue.folder.glob("state/*/*")
    (place / "000001-dead").write_bytes(b"\xff\0")
    (place / "000002-folder").mkdir()
    os.mkfifo(place / "000003-fifo")
    for name in ("notes", "-1-x", "9" * 200):
        (place / name).touch()
    queue.submit("b", "say runs")
    queue.ends(a="completed", b="completed")


def test_how_a_job_has_ended_is_believed_only_if_it_can_be(queue: Queue) -> None:
    folder = queue.write("a", "")
    assert queue.states() == {"a": "gone"}
    (folder / supervisor.OUTCOME_FILE).write_bytes(b"running\xff")
    assert queue.states() == {"a": "gone"}
    queue.jobs[folder] = structs.replace(queue.jobs[folder], cluster="elsewhere")
    (folder / supervisor.OUTCOME_FILE).unlink()
    assert queue.states() == {"a": "may be alive (on elsewhere)"}


# --- commands ---

STUDY = """
[study]
ranks = [1, 2]
budget = { steps = 3 }
[problem]
kind = "quadratic"
[algorithm]
kind = "allreduce"
"""


@pytest.fixture
def working_folder(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Put a study and a machine into the working folder."""
    monkeypatch.chdir(queue.folder)
    Path("study.toml").write_text(STUDY)
    Path("machine.toml").write_text('[local]\ntime = "01:00:00"\n')
    return queue.folder


SUBMIT = ["submit", "study.toml", "--machine", "machine.toml"]


def test_a_queue_that_cannot_be_written_is_one_sentence_and_sends_nothing(
    working_folder: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(working_folder / "study.toml"))
    assert dispatch.main(SUBMIT) == cli.USAGE_ERROR
    output = capsys.readouterr().err
    assert "set XDG_STATE_HOME" in output
    assert output.count("\n") == 1
    assert records.read_records(working_folder / "results" / "study" / "jobs") == {}


def test_a_machine_file_has_one_batch_system(working_folder: Path) -> None:
    path = working_folder / "machine.toml"
    slurm = '[slurm]\ntemplate = "x"\ntime = "9"\nranks_per_node = 1\n'
    path.write_text(path.read_text() + slurm)
    with pytest.raises(ConfigError, match="remove one of them"):
        read_machine(path)
    path.write_text('[local]\ntime = "00:01:00"')
    with pytest.raises(
        ConfigError, match=r"local\.time .* not longer than stop_margin"
    ):
        read_machine(path)


def test_a_job_knows_its_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLES.end, str(int(time.time()) + 100))
    assert not stopping.is_stop_due(60.0)
    assert stopping.is_stop_due(140.0)

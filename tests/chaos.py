"""Chaos test: send random signals to runs at random times and check the aftermath.

    python tests/chaos.py [--signals 100] [--seconds 600] [--seed 1] [PYTHON ...]

The signals are KILL, TERM, INT, and STOP with and without CONT. They go to a rank, to
the launcher or to ``dsgd-bench run`` itself. Each study is one short trial of one of
ten algorithms. It is signalled up to three times and must then complete.

The violations are: a run that exceeds its usual duration plus the watchdog timeout plus
15 s; a process that outlives its run; an unreadable shard or trace; a traceback from
the command or a rank; a final run that does not complete; and new files in /dev/shm
after it. Violations are printed, followed by the counts. The exit status is 1 if there
was a violation, or if time ran out before all signals were sent.

Each PYTHON is the interpreter of an environment with a different MPI library, and the
signals are divided among them. Because runs mostly wait, several lanes work in
parallel, each with one run at a time. As root, where permitted, each lane has a mount
namespace with a private /dev/shm, so that leftover files cannot come from other
programs or lanes. Otherwise the shared /dev/shm is checked once, after all lanes have
ended.
"""

import argparse
import json
import os
import random
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.support import process_table

ALGORITHMS = (
    "allreduce",
    "dpsgd",
    "adpsgd",
    "adpsgd-waitfree",
    "sgp",
    "osgp",
    "asgd",
    "easgd",
    "localsgd",
    "swift",
)
TARGETS = ("rank", "launcher", "run")
WAYS = ("KILL", "TERM", "INT", "STOP", "STOP, then CONT")
HITS = 3
"""Maximum number of signals per study."""
WATCHDOG = 3.0
"""Minimum watchdog timeout, in seconds."""
FIRST = 60.0
"""Watchdog timeout in seconds until the duration of a run has been measured."""
ALLOWED = 15.0
"""Seconds by which a run may exceed its usual duration plus the watchdog timeout."""
GONE = 10.0
"""Seconds within which all processes of an ended run must exit, even under load."""
PAUSE = 1.0
"""Seconds between STOP and CONT, or between STOP and killing the stopped run."""
LANES = 3
"""Number of lanes per MPI library."""
MARK = "DSGD_BENCH_CHAOS"
SHM = Path("/dev/shm")

STUDY = """
[study]
ranks = 3
budget = { seconds = 0.7 }
seed = {SEED}

[problem]
kind = "softmax"

[[algorithm]]
kind = "{ALGORITHM}"

[compute]
mode = "emulated"
seconds = 0.004
"""


@dataclass
class Process:
    pid: int
    words: list[str]

    @property
    def role(self) -> str:
        """Return "rank", "launcher", or an empty string for any other process."""
        name = Path(self.words[0]).name if self.words else ""
        if "worker" in self.words:
            return "rank" if name.startswith("python") else "launcher"
        if name.startswith(("mpiexec", "mpirun", "hydra", "prte", "orte")):
            return "launcher"
        return ""


def marked(folder: Path) -> Iterator[Process]:
    """Yield the processes that have a lane's marker in their environment."""
    for entry in process_table.entries():
        if f"{MARK}={folder}" in entry.variables:
            yield Process(entry.pid, entry.words)


@dataclass
class Counts:
    """Statistics of a lane.

    Attributes
    ----------
    sent, ends, algorithms : Counter
        Counts of signals sent, of exit statuses, and of signals per algorithm.
    violations : list of str
        Descriptions of the violations.
    """

    sent: Counter[str] = field(default_factory=Counter)
    ends: Counter[str] = field(default_factory=Counter)
    algorithms: Counter[str] = field(default_factory=Counter)
    violations: list[str] = field(default_factory=list)

    def add(self, lane: dict[str, Any]) -> None:
        """Add the counts of a lane."""
        self.sent.update(lane["sent"])
        self.ends.update(lane["ends"])
        self.algorithms.update(lane["algorithms"])
        self.violations += lane["violations"]


@dataclass
class Lane:
    """A sequence of runs, executed one at a time.

    Attributes
    ----------
    random : Random
        Generator of targets, signals and times.
    folder : Path
        Working folder of this lane, which must exist.
    signals : int
        Descriptor of a pipe that holds one byte for every signal that is to be sent;
        lanes of one library share it.
    apart : bool
        Whether this lane has a private /dev/shm.
    end : float
        Deadline on the monotonic clock.
    """

    random: random.Random
    folder: Path
    signals: int
    apart: bool
    end: float
    counts: Counts = field(default_factory=Counts)
    durations: list[float] = field(default_factory=list)
    algorithm: str = ""
    empty: bool = False

    def work(self, first: int, step: int) -> None:
        """Create, signal and complete studies until the time or signals run out."""
        self.undisturbed(self.make(first))
        number = first
        while not self.over():
            number += step
            study, before = self.make(number), shared()
            for _ in range(HITS):
                if self.over() or any(study.parent.glob("results/chaos/*/READY")):
                    break
                self.hit(study)
            self.complete(study, before)
            shutil.rmtree(study.parent)

    def over(self) -> bool:
        return self.empty or time.monotonic() >= self.end

    @property
    def watchdog(self) -> float:
        """The watchdog timeout in seconds, which allows for slow starts under load."""
        return max([WATCHDOG, *self.durations]) if self.durations else FIRST

    @property
    def limit(self) -> float:
        """The time limit of a run, in seconds."""
        return max(self.durations) + self.watchdog + ALLOWED

    def make(self, number: int) -> Path:
        """Write a study in a new folder."""
        self.algorithm = ALGORITHMS[number % len(ALGORITHMS)]
        folder = self.folder / f"{number:03d}-{self.algorithm}"
        folder.mkdir()
        text = STUDY.replace("{SEED}", str(number))
        (folder / "chaos.toml").write_text(text.replace("{ALGORITHM}", self.algorithm))
        (folder / "machine.toml").write_text(f"watchdog = {self.watchdog}\n")
        return folder / "chaos.toml"

    def start(self, study: Path) -> subprocess.Popen[str]:
        program = [sys.executable, "-P", "-m", "dsgd_bench", "run", str(study)]
        program += ["--machine", str(study.parent / "machine.toml")]
        program += ["--results", str(study.parent / "results")]
        with (study.parent / "output.txt").open("w") as output:
            return subprocess.Popen(
                program,
                cwd=study.parent,
                env={**os.environ, MARK: str(self.folder)},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                text=True,
                start_new_session=True,
                # background processes may inherit an ignored SIGINT
                preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # noqa: PLW1509
            )

    def blame(self, study: Path, what: str) -> None:
        kept = self.folder.with_name(
            f"{self.folder.name}-{study.parent.name}-{len(self.counts.violations)}"
        )
        shutil.copytree(study.parent, kept)
        self.counts.violations.append(f"{study.parent.name}: {what} (see {kept})")
        print(f"VIOLATION: {self.counts.violations[-1]}", flush=True)

    def undisturbed(self, study: Path) -> None:
        """Run a study without signals and record its duration."""
        began = time.monotonic()
        limit = self.limit if self.durations else 2 * FIRST
        status = self.wait(self.start(study), study, limit, "being left alone")
        if status:
            self.blame(study, f"left alone, it ended with {status}")
        self.durations.append(time.monotonic() - began)

    def wait(
        self, run: subprocess.Popen[str], study: Path, limit: float, what: str
    ) -> int:
        """Wait for a run and all of its processes to exit."""
        try:
            status = run.wait(limit)
        except subprocess.TimeoutExpired:
            self.blame(study, f"hangs for {limit:.0f} s after {what}")
            run.kill()
            status = run.wait()
        self.counts.ends[str(status)] += 1
        end = time.monotonic() + GONE
        while (left := list(marked(self.folder))) and time.monotonic() < end:
            time.sleep(0.05)
        if left:
            orphans = "; ".join(f"{p.pid} {' '.join(p.words)[:80]}" for p in left)
            self.blame(study, f"left alive after {what}: {orphans}")
            self.clear()
        return status

    def clear(self) -> None:
        """Kill the remaining processes of a run."""
        for process in marked(self.folder):
            with suppress(ProcessLookupError):  # it has already exited
                os.kill(process.pid, signal.SIGKILL)

    def hit(self, study: Path) -> None:
        """Start a run, signal it once at a random time, and check the result."""
        target, way = self.random.choice(TARGETS), self.random.choice(WAYS)
        share = 1.0 if target == "run" else 0.5  # ranks and launcher exit sooner
        moment = self.random.uniform(0.0, share * statistics.median(self.durations))
        run = self.start(study)
        self.victim(run, target)  # wait until the target exists
        time.sleep(moment)
        victim = self.victim(run, target)
        what = f"{way} to {target} after {moment:.2f} s"
        if victim is not None and self.take_signal():
            self.counts.sent[f"{way} to {target}"] += 1
            self.counts.algorithms[self.algorithm] += 1
            self.send(victim, way)
            if target == "run" and way == "STOP":
                time.sleep(PAUSE)
                run.kill()
        self.wait(run, study, self.limit, what)
        self.look(study, what)

    def take_signal(self) -> bool:
        """Take one signal from the shared budget; return whether one was left."""
        try:
            self.empty = not os.read(self.signals, 1)
        except BlockingIOError:
            self.empty = True
        return not self.empty

    def victim(self, run: subprocess.Popen[str], target: str) -> int | None:
        """Wait for a process of the given role; return None if the run ends first."""
        while run.poll() is None:
            if target == "run":
                return run.pid
            found = [p.pid for p in marked(self.folder) if p.role == target]
            if found:
                return self.random.choice(sorted(found))
            time.sleep(0.02)
        return None

    def send(self, pid: int, way: str) -> None:
        name, _, then = way.partition(", then ")
        with suppress(ProcessLookupError):  # it has just exited
            os.kill(pid, getattr(signal, f"SIG{name}"))
            if then:
                time.sleep(PAUSE)
                os.kill(pid, getattr(signal, f"SIG{then}"))

    def look(self, study: Path, what: str) -> None:
        """Check that all files left by the run are readable."""
        from dsgd_bench.errors import TraceError
        from dsgd_bench.trace.reader import open_trace
        from dsgd_bench.trace.shard import Shard

        for path in study.parent.glob("results/chaos/*/*.h5"):
            try:
                if path.name == "trace.h5":
                    open_trace(path)
                elif path.stat().st_size and not path.name.startswith("."):
                    Shard.read(path)
            except (OSError, KeyError, ValueError, TraceError) as error:
                self.blame(study, f"{path} cannot be read after {what}: {error}")
        logs = study.parent.glob("results/chaos/*/log.txt")
        for path in (study.parent / "output.txt", *logs):
            if "Traceback" in path.read_text(errors="replace"):
                self.blame(study, f"a traceback in {path.name} after {what}")

    def complete(self, study: Path, before: set[str]) -> None:
        """Run a study to the end and check that it is complete."""
        self.undisturbed(study)
        if not any(study.parent.glob("results/chaos/*/READY")):
            self.blame(study, "did not complete")
        if self.apart and (left := shared() - before):
            size = sum((SHM / name).stat().st_size for name in left)
            names = ", ".join(sorted(left))
            self.blame(study, f"left in {SHM}, {size} bytes: {names}")
            for name in left:
                (SHM / name).unlink()


def shared() -> set[str]:
    return {path.name for path in SHM.iterdir()} if SHM.is_dir() else set()


def lane(options: argparse.Namespace) -> None:
    """Run one lane and write its counts to its folder."""
    number, signals = options.lane
    mine = Lane(
        random.Random(f"{options.seed}-{options.folder.name}"),
        options.folder,
        signals,
        options.apart,
        time.monotonic() + options.seconds,
    )
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        mine.work(number, LANES)
    finally:
        mine.clear()
        text = json.dumps(vars(mine.counts))
        (options.folder / "counts.json").write_text(text)


def mount() -> list[str]:
    """Return the command prefix that gives a program a private /dev/shm, if any."""
    if os.geteuid() or shutil.which("unshare") is None:
        return []
    words = ["unshare", "--mount", "--propagation", "private", "sh", "-c"]
    words.append(f'mount -t tmpfs tmpfs {SHM} && exec "$0" "$@"')
    tried = subprocess.run([*words, "true"], check=False, capture_output=True)
    return words if tried.returncode == 0 else []


def start_lanes(
    python: Path, place: int, options: argparse.Namespace, apart: list[str]
) -> Iterator[tuple[Path, subprocess.Popen[bytes]]]:
    """Start the lanes of one MPI library with their share of the signals."""
    share = len(range(place, options.signals, len(options.pythons)))
    reading, writing = os.pipe()
    os.set_blocking(reading, False)
    os.write(writing, bytes(share))
    os.close(writing)
    for number in range(LANES):
        folder = options.folder / f"{place}-{number}"
        folder.mkdir()
        words = [*apart, str(python), __file__, "--seed", str(options.seed)]
        words += ["--seconds", str(options.seconds), "--folder", str(folder)]
        words += ["--lane", str(number), str(reading)]
        words += ["--apart"] if apart else []
        yield folder, subprocess.Popen(words, pass_fds=[reading])
    os.close(reading)


def conduct(options: argparse.Namespace) -> int:
    """Start all lanes, then sum and print their counts."""
    began, before, total = time.monotonic(), shared(), Counts()
    options.folder = Path(tempfile.mkdtemp(prefix="dsgd-bench-chaos-"))
    apart, shares = mount(), []
    started = [
        list(start_lanes(python, place, options, apart))
        for place, python in enumerate(options.pythons)
    ]
    for python, lanes in zip(options.pythons, started, strict=True):
        so_far = total.sent.total()
        for folder, process in lanes:
            if status := process.wait():
                total.violations.append(f"lane {folder} ended with status {status}")
            if (path := folder / "counts.json").exists():
                total.add(json.loads(path.read_text()))
        shares.append(f"{total.sent.total() - so_far} with {python}")
    if not apart and (left := shared() - before):
        total.violations.append(f"left in {SHM}: {', '.join(sorted(left))}")
    for title, counts in vars(total).items():
        if title != "violations":
            show(title, counts)
    print(
        f"chaos: seed {options.seed}, {total.sent.total()} of {options.signals} "
        f"signals sent ({', '.join(shares)}), {len(total.violations)} violations, "
        f"{time.monotonic() - began:.0f} s, {SHM} {'apart' if apart else 'common'}"
    )
    short = total.sent.total() < options.signals
    if short:
        print("chaos fell short of its signals: it needs more time (TIME=)")
    if not total.violations:
        shutil.rmtree(options.folder)
    return 1 if short or total.violations else 0


def show(title: str, counts: Counter[str]) -> None:
    words = [f"{count} {what}" for what, count in sorted(counts.items())]
    print(f"{title}: {counts.total()}: {', '.join(words)}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("pythons", nargs="*", type=Path, default=[Path(sys.executable)])
    parser.add_argument("--signals", type=int, default=100)
    parser.add_argument("--seconds", type=float, default=600.0)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--lane", type=int, nargs=2, help=argparse.SUPPRESS)
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--apart", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.lane is None:
        return conduct(options)
    lane(options)
    return 0


if __name__ == "__main__":
    sys.exit(main())

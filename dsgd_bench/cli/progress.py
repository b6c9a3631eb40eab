"""Progress display: a progress bar on a terminal, plain log lines otherwise."""

import itertools
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass

from rich.progress import (
    BarColumn,
    MofNCompleteColumn,
    Progress,
    TextColumn,
    TimeElapsedColumn,
    TimeRemainingColumn,
)

from dsgd_bench.cli.console import Plain
from dsgd_bench.config import naming
from dsgd_bench.io import printing
from dsgd_bench.io.escape import printable
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study.process_pool import SilentDisplay
from dsgd_bench.study.simulation import SimulationProgress

REFRESH = 0.25
"""Seconds between updates of a simulation's progress bar."""

SILENCE = 60.0
"""Seconds between log lines about a running simulation."""

SHORTEST = 0.05
"""Shortest duration that is printed, in seconds. A trial only appears to be faster than
this if another process ran it."""


@dataclass(frozen=True)
class Stage:
    """One measurement stage, displayed like a trial."""

    description: str


def described(what: Trial | Stage) -> str:
    """Return the display label of a trial or measurement stage."""
    return what.description if isinstance(what, Stage) else naming.description(what)


class Lines:
    """Progress for logs and pipes: a line per trial, and per minute of simulation."""

    def __init__(self) -> None:
        self._started = time.monotonic()
        self._heading = "[-]"
        self._simulated: SimulationProgress | None = None
        self._over = threading.Event()

    def starting(self, _: Trial | Stage, number: int, of: int) -> None:
        """Record the start time; the line is printed when the trial ends."""
        self._started = time.monotonic()
        self._heading = f"[{number}/{of}]"
        self._simulated = None

    def running(self, progress: SimulationProgress) -> None:
        """Log a simulation's progress periodically, and its speed when it ends."""
        self._simulated = progress
        self._over = over = threading.Event()
        name = f"{self._heading} {described(progress.trial)}"

        def watch() -> None:
            while not over.wait(SILENCE):
                said = f"{progress.fraction_done:.0%} done, {speed(progress)}"
                printing.print_stderr(f"{name}: {said}")

        threading.Thread(target=watch, daemon=True).start()

    def evaluating(self, *_: object) -> None:
        """Show nothing: there is one line per trial."""

    def ended(self, trial: Trial | Stage, outcome: str) -> None:
        """Print the trial's outcome and duration, unless it was skipped."""
        self._over.set()
        if outcome == "skipped":
            return
        seconds = time.monotonic() - self._started
        took = [f"{seconds:.1f} s"] if seconds >= SHORTEST else []
        if self._simulated is not None:
            took += [speed(self._simulated)]
        more = f" ({', '.join(took)})" if took else ""
        printing.print_stderr(f"{self._heading} {described(trial)}: {outcome}{more}")


class Bar:
    """Progress bar with an estimate of the remaining time."""

    def __init__(self, bar: Progress, trials: int) -> None:
        self._bar = bar
        self._task = bar.add_task("", total=trials)
        self._simulated = threading.Event()
        self._running = ""

    def starting(self, trial: Trial | Stage, *_: object) -> None:
        """Show the label of the running trial."""
        self._running = printable(described(trial))
        self._bar.update(self._task, description=self._running)

    def evaluating(self, done: int, of: int) -> None:
        """Show the progress of the evaluation that follows the trial."""
        self._bar.update(
            self._task, description=f"{self._running}, {evaluation(done, of)}"
        )

    def running(self, progress: SimulationProgress) -> None:
        """Show a separate progress bar for a simulation until it ends."""
        self._simulated = over = threading.Event()
        task = self._bar.add_task("", total=1.0)

        def watch() -> None:
            while not over.wait(REFRESH):
                said = speed(progress)
                self._bar.update(
                    task, completed=progress.fraction_done, description=said
                )
            self._bar.remove_task(task)

        threading.Thread(target=watch, daemon=True).start()

    def ended(self, trial: Trial | Stage, outcome: str) -> None:
        """Advance the bar, and print any outcome other than finished or skipped."""
        self._simulated.set()
        if outcome not in ("finished", "skipped"):
            self._bar.console.print(f"{described(trial)}: {outcome}")
        self._bar.advance(self._task)


@contextmanager
def study_display(
    study: Study, *, silent: bool = False
) -> Iterator[Bar | Lines | SilentDisplay]:
    """Show a study's progress: a bar on a terminal, plain lines otherwise."""
    with _display(len(study.trials), silent=silent) as display:
        yield display


@contextmanager
def _display(count: int, *, silent: bool) -> Iterator[Bar | Lines | SilentDisplay]:
    if silent:
        yield SilentDisplay()
        return
    terminal = Plain(stderr=True)
    if not terminal.is_terminal:
        yield Lines()
        return
    columns = (
        BarColumn(),
        MofNCompleteColumn(),
        TimeElapsedColumn(),
        TextColumn("remaining"),
        TimeRemainingColumn(),
        TextColumn("{task.description}", markup=False),
    )
    with Progress(*columns, console=terminal) as bar:
        yield Bar(bar, count)


@contextmanager
def stages_display(
    count: int, *, silent: bool
) -> Iterator[Callable[[str], AbstractContextManager[None]]]:
    """Show the progress of `count` stages; yield a context manager for each stage."""
    numbers = itertools.count(1)
    with _display(count, silent=silent) as display:

        @contextmanager
        def stage(description: str) -> Iterator[None]:
            display.starting(Stage(description), next(numbers), count)
            yield
            display.ended(Stage(description), "finished")

        yield stage


def evaluation(done: int, of: int) -> str:
    """Format the progress of an evaluation."""
    return f"evaluated {done} of {of} points"


def speed(progress: SimulationProgress) -> str:
    """Format the progress and speed of a simulation."""
    budget = progress.trial.budget.seconds
    of = f" of {budget:g}" if budget else ""
    return (
        f"{progress.time:.3g}{of} virtual s, {progress.steps:,} steps, "
        f"{progress.steps_per_second:,.0f} steps/s"
    )

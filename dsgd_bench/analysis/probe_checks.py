"""The timing of a form's probe, and the checks that it shares with every trial.

A faulty probe can choose a slower form, and so invent a lead over that row.
"""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.analysis.metrics.run_record import RunMetrics, undisturbed_fraction
from dsgd_bench.analysis.unlike_jobs import MESSAGE, find_slower_jobs
from dsgd_bench.config.cells import open_forms
from dsgd_bench.errors import DsgdError, TraceError
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.trial import Trial
from dsgd_bench.spec.tuning import TOLERANCE
from dsgd_bench.trace import trials
from dsgd_bench.trace.reader import open_trace
from dsgd_bench.trace.safe_read import translate_errors

if TYPE_CHECKING:
    from numpy.typing import NDArray

TIMED_STEPS = 8
"""The last steps of a probe; in the others, an overlapped exchange fills its link."""

STALL_FACTOR = 2.0
"""Ratio to the median step above which a measured step has stalled."""


class Timing(NamedTuple):
    """A probe's mean seconds per step, gradient and update, and of one all-reduce.

    `group` is the part of a step that the transfers within a worker take, and
    `epoch_samples` the size of the training set.
    """

    step: float
    gradient: float
    update: float
    all_reduce: float | None
    group: float = 0.0
    epoch_samples: float = 1.0


class Probe(NamedTuple):
    """A finished probe; if it `has_stalled`, its `timing` is of the other steps."""

    run: RunMetrics
    timing: Timing
    has_stalled: bool


class ProbeFault(NamedTuple):
    """A reason to doubt the form of a finished trial.

    Attributes
    ----------
    folder : TrialFolder
        The folder of the probe.
    description : str
        A verb phrase, such as "failed".
    time_fraction : float
        A low estimate of the best form's time over the trial's; 0 if it is unknown.
    """

    folder: TrialFolder
    description: str
    time_fraction: float = 0.0


def read_probe(folder: TrialFolder) -> Probe:
    """Read a finished probe, or raise a `TraceError` if it has no usable steps."""
    trace = open_trace(folder.trace)
    with translate_errors(folder.trace):
        run = summarize(trace)
        workers = trace.trial.ranks - run.trial.servers
        end = trace.trial.budget.steps or 0
        steps, gradients, updates, transfers = (
            trace[name][:workers, end - TIMED_STEPS : end]
            for name in ("duration", "compute", "update", "group")
        )
    is_timed = steps > 0
    if not is_timed.any():
        raise TraceError(f"{folder.trace} has no timed step")
    is_regular = is_timed & ~_find_stalls(run, steps)
    has_stalled = steps[is_timed].mean() > (1 + TOLERANCE) * steps[is_regular].mean()
    kept = is_regular if has_stalled else is_timed
    step, gradient, update = (
        float(np.nanmean(seconds[kept])) for seconds in (steps, gradients, updates)
    )
    is_grouped = trace.trial.ranks_per_worker > 1
    group = float(np.nanmean(transfers[kept])) if is_grouped else 0.0
    all_reduce = run.target.all_reduce
    timing = Timing(step, gradient, update, all_reduce, group, trace.epoch_samples)
    return Probe(run, timing, bool(has_stalled))


def _find_stalls(run: RunMetrics, steps: "NDArray[Any]") -> "NDArray[np.bool_]":
    """Mark the long steps, except those in which a periodic algorithm exchanges."""
    is_stalled = np.zeros(steps.shape, dtype=bool)
    if run.fabric == "virtual":
        return is_stalled
    period = max(int(run.trial.settings.get("every", 1)), 1)
    for phase in range(min(period, steps.shape[1])):
        alike = steps[:, phase::period]
        if (timed := alike[alike > 0]).size:
            usual = np.quantile(timed, 0.5, method="lower")
            is_stalled[:, phase::period] = alike > STALL_FACTOR * usual
    return is_stalled


def has_unlike_hardware(first: RunMetrics, second: RunMetrics) -> bool:
    """Return whether two runs had unlike links, or other hosts of unlike speed."""
    return any(
        job.operation == MESSAGE or not set(job.hosts) <= set(job.faster_hosts)
        for job in find_slower_jobs([first, second])
    )


class ProbeChecker:
    """The faults of the probes that have chosen the forms in one study folder."""

    def __init__(self, study_folder: Path) -> None:
        self._folder = study_folder / trials.PROBES
        self._attempts: dict[TrialFolder, list[Probe]] = {}

    def find_faults(self, trial: Trial, run: RunMetrics) -> Iterator[ProbeFault]:
        """Yield those behind a finished trial; later repeats take the first's form."""
        choice = trial.choice
        if trial.repeat or not (choice and choice.needs_probes):
            return
        for probe, folder in self._rows.get(open_forms.identify_probed_row(trial), ()):
            option, width = probe.form
            if not (
                option.accumulation in choice.accumulations and width in choice.widths
            ):
                continue
            if folder.has_failed and not folder.is_settled:
                yield ProbeFault(folder, "failed")
            elif run.fabric != "virtual":
                earlier = self._list_attempts_before(folder, run)
                if earlier and (fault := _find_fault(folder, earlier, run)):
                    yield fault

    def find_omission_faults(
        self, omitted: Trial, run: RunMetrics
    ) -> Iterator[ProbeFault]:
        """Yield those that may have omitted a contender in favor of a finished one."""
        trained = run.trial
        own, other = (x and x.prediction for x in (omitted.choice, trained.choice))
        if not (own and own.seconds and other and other.seconds):
            return
        is_all_reduce = ALGORITHMS[omitted.algorithm.kind].is_all_reduce
        side = omitted.mpi_ranks, omitted.cell.condition, is_all_reduce
        if side == (trained.ranks, trained.cell.condition, trained.is_all_reduce):
            for fault in self.find_faults(omitted, run):
                fraction = fault.time_fraction * own.seconds / other.seconds
                yield fault._replace(time_fraction=fraction)

    @cached_property
    def _rows(self) -> dict[str, list[tuple[Trial, TrialFolder]]]:
        rows = defaultdict(list)
        for folder in trials.find(self._folder):
            if probe := trials.read_trial(folder):
                rows[open_forms.identify_probed_row(probe)].append((probe, folder))
        return rows

    def _list_attempts_before(
        self, folder: TrialFolder, run: RunMetrics
    ) -> list[Probe]:
        """Return the finished runs of a probe, without those made for later trials."""
        if folder not in self._attempts:
            self._attempts[folder] = []
            for attempt in (*trials.list_superseded(folder), folder):
                with suppress(DsgdError):
                    if attempt.ready.exists():
                        self._attempts[folder].append(read_probe(attempt))
        began = _read_start(run)
        return [x for x in self._attempts[folder] if _read_start(x.run) <= began]


def _read_start(run: RunMetrics) -> str:
    return str(run.provenance.get("time_utc", ""))


def _find_fault(
    folder: TrialFolder, attempts: list[Probe], run: RunMetrics
) -> ProbeFault | None:
    """Check the last attempt at a probe against the trial whose form it chose."""
    probe = attempts[-1].run
    if probe.trial.nodes != run.trial.nodes:
        nodes = pluralize(probe.trial.nodes, "node")
        return ProbeFault(folder, f"ran on {nodes} instead of {run.trial.nodes}")
    if probe.provenance.get("transport") != run.provenance.get("transport"):
        return ProbeFault(folder, "used another transport")
    if has_unlike_hardware(probe, run):
        return ProbeFault(folder, "ran on unlike hardware")
    # Release 0.10.0 did not repeat such a probe, and counted its stalled steps.
    if attempts[-1].has_stalled and len(attempts) == 1:
        return ProbeFault(folder, "stalled")
    if probe.times.disturbance:
        return ProbeFault(folder, "was disturbed", undisturbed_fraction(probe))
    return None

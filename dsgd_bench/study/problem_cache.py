"""The problem that planning inspects, of which a process holds one at a time.

A workload may take minutes to build, so its outline is kept after it has been released.
"""

import gc
import time
from collections.abc import Callable, Hashable
from contextlib import nullcontext
from dataclasses import dataclass, replace
from typing import Any, cast

import msgspec

from dsgd_bench import problems
from dsgd_bench.plugins import opened_files
from dsgd_bench.problems.base import ProblemExtras, extras_of
from dsgd_bench.problems.usage import Usage
from dsgd_bench.spec.trial import Trial


class ProblemOutline(ProblemExtras):
    """The attributes of a `TorchProblem` that planning reads; it cannot compute."""

    def __init__(self, problem: Any) -> None:
        self.samples, self.held = problem.samples, problem.held
        self.dimension, self.dtype = problem.dimension, problem.dtype
        self.data_bytes, self.labels = problem.data_bytes, problem.labels
        self.metric, self.shapes = problem.metric, problem.shapes
        self.samples_validation = problem.samples_validation
        self.preprocessing = problem.preprocessing
        self.can_run = problem.can_run
        self.needs_full_batches = problem.needs_full_batches
        self.updates_buffers = problem.updates_buffers
        self.has_sparse_gradients = problem.has_sparse_gradients
        self.sums_loss, self.copied_bytes = problem.sums_loss, problem.copied_bytes
        self.workload_settings = problem.workload_settings


@dataclass(frozen=True)
class _Entry:
    key: tuple[Hashable, int]
    usage: Usage | None
    problem: problems.Problem


_entries: list[_Entry] = []
_build_seconds: dict[Hashable, list[float]] = {}
_outlines: dict[Hashable, dict[Usage, ProblemOutline]] = {}
_checks: set[Hashable] = set()


def build_problem(trial: Trial) -> problems.Problem:
    """Return a trial's problem for planning, which is shared with the last caller.

    Raises
    ------
    ConfigError
        If the problem cannot be built.
    """
    spec, key = trial.problem, (_identify(trial), trial.seed)
    usage = Usage.in_plan(trial) if spec.kind == "torch" else None
    if not (_entries and _can_reuse(_entries[0], key, usage)):
        release()
        started = time.monotonic()
        observed = opened_files.observe(opened_files.of_problem(trial))
        with observed if trial.sources else nullcontext():
            problem = problems.make(spec, trial.seed, usage=usage)
        seconds = time.monotonic() - started
        _build_seconds.setdefault(_identify(trial), []).append(seconds)
        _entries.append(_Entry(key, usage, problem))
        if usage is not None:
            _outlines.setdefault(_identify(trial), {})[usage] = ProblemOutline(problem)
    return _entries[0].problem


def outline_problem(trial: Trial) -> problems.Problem:
    """Return a trial's problem for reading its attributes, but not for computing.

    A PyTorch problem is built for one seed only, which then stands for all.

    Raises
    ------
    ConfigError
        If the problem cannot be built.
    """
    for built, outline in _outlines.get(_identify(trial), {}).items():
        if _stands_for(outline, built, Usage.in_plan(trial)):
            return cast(problems.Problem, outline)
    return build_problem(trial)


def build_for_timing(trial: Trial) -> problems.Problem:
    """Return a problem whose gradients cost as much as the trial's."""
    for entry in _entries:
        if entry.usage and entry.key[0] == _identify(trial):
            extras = extras_of(entry.problem)
            if _stands_for(extras, entry.usage, Usage.in_plan(trial)):
                return entry.problem
    return build_problem(trial)


def check_once(
    trial: Trial, subject: Hashable, check: Callable[[problems.Problem], None]
) -> None:
    """Pass a trial's problem to `check`, a workload's once for each `subject`."""
    key = _identify(trial), subject
    if trial.problem.kind != "torch" or key not in _checks:
        check(build_problem(trial))
        _checks.add(key)


def time_build(trial: Trial, *, is_first: bool) -> float:
    """Return the seconds in which a process builds a trial's problem.

    Its first build also imports libraries and reads files that later ones find cached.
    """
    if _identify(trial) not in _build_seconds:
        build_problem(trial)
    times = _build_seconds[_identify(trial)]
    return times[0] if is_first else min(times)


def release() -> None:
    """Free the cached problem, so that the next one can take its memory."""
    has_module = any(entry.usage for entry in _entries)
    _entries.clear()
    if has_module:
        gc.collect()  # a PyTorch problem is part of reference cycles


def forget() -> None:
    """Drop the outlines too, since a Python session may have edited its files."""
    if _outlines:
        release()
    _outlines.clear()
    _checks.clear()


def _identify(trial: Trial) -> Hashable:
    """Return a key with the inputs, so that an edited input file is read again."""
    spec = trial.problem
    return spec.kind, spec.dtype, msgspec.json.encode(spec.settings), trial.inputs


def _can_reuse(entry: _Entry, key: Hashable, usage: Usage | None) -> bool:
    if entry.key != key:
        return False
    if usage is None or entry.usage is None or extras_of(entry.problem).can_run:
        return entry.usage == usage
    return _stands_for(extras_of(entry.problem), entry.usage, usage)


def _stands_for(problem: ProblemExtras, built: Usage, wanted: Usage) -> bool:
    """Return whether probing a module for another usage would tell nothing new."""
    if not problem.can_run:  # the batch affects only a module that runs
        return (built.runs, built.trains) == (wanted.runs, wanted.trains)
    if 1 < built.batch < wanted.batch and not problem.needs_full_batches:
        wanted = replace(wanted, batch=built.batch)
    return built == wanted

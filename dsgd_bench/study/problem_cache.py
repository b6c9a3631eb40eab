"""The problem that planning inspects, of which a process holds one at a time."""

import gc
import time
from collections.abc import Hashable
from dataclasses import dataclass

import msgspec

from dsgd_bench import problems
from dsgd_bench.problems.base import extras_of
from dsgd_bench.problems.usage import Usage
from dsgd_bench.spec.trial import Trial


@dataclass(frozen=True)
class _Entry:
    key: Hashable
    usage: Usage | None
    problem: problems.Problem


_entries: list[_Entry] = []
_build_seconds: dict[Hashable, list[float]] = {}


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
        problem = problems.make(spec, trial.seed, usage=usage)
        seconds = time.monotonic() - started
        _build_seconds.setdefault(_identify(trial), []).append(seconds)
        _entries.append(_Entry(key, usage, problem))
    return _entries[0].problem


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


def _identify(trial: Trial) -> Hashable:
    """Return a key with the inputs, so that an edited input file is read again."""
    spec = trial.problem
    return spec.kind, spec.dtype, msgspec.json.encode(spec.settings), trial.inputs


def _can_reuse(entry: _Entry, key: Hashable, usage: Usage | None) -> bool:
    if entry.key != key:
        return False
    if usage is None or entry.usage is None or extras_of(entry.problem).can_run:
        return entry.usage == usage
    # The batch affects only a module that runs.
    return (entry.usage.runs, entry.usage.trains) == (usage.runs, usage.trains)

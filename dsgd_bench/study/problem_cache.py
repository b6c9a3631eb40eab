"""The problem that planning inspects, of which a process holds one at a time."""

import gc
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


def build_problem(trial: Trial) -> problems.Problem:
    """Return a trial's problem for planning, which is shared with the last caller.

    Raises
    ------
    ConfigError
        If the problem cannot be built.
    """
    spec = trial.problem
    # With the inputs in the key, an edited input file is read again.
    settings = msgspec.json.encode(spec.settings)
    key = spec.kind, spec.dtype, settings, trial.seed, trial.inputs
    usage = Usage.in_plan(trial) if spec.kind == "torch" else None
    if not (_entries and _can_reuse(_entries[0], key, usage)):
        release()
        problem = problems.make(spec, trial.seed, usage=usage)
        _entries.append(_Entry(key, usage, problem))
    return _entries[0].problem


def release() -> None:
    """Free the cached problem, so that the next one can take its memory."""
    has_module = any(entry.usage for entry in _entries)
    _entries.clear()
    if has_module:
        gc.collect()  # a PyTorch problem is part of reference cycles


def _can_reuse(entry: _Entry, key: Hashable, usage: Usage | None) -> bool:
    if entry.key != key:
        return False
    if usage is None or entry.usage is None or extras_of(entry.problem).can_run:
        return entry.usage == usage
    # The batch affects only a module that runs.
    return (entry.usage.runs, entry.usage.trains) == (usage.runs, usage.trains)

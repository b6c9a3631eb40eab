"""Preflight of plug-in problems, graphs and slowdowns, before any rank starts.

Problems and graphs are also built in a new interpreter, as a rank builds them. That
exposes unseeded generators, even those that run only when the plug-in is imported.
"""

import json
import math
import os
import subprocess
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec

from dsgd_bench import problems, slowdowns
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment
from dsgd_bench.io import files
from dsgd_bench.plugins import loader
from dsgd_bench.problems.dry_run import dry_run
from dsgd_bench.problems.plugin import PluginProblem, user_errors
from dsgd_bench.spec.seeding import seeded
from dsgd_bench.spec.trial import SlowdownSpec, Trial
from dsgd_bench.trial import consistency
from dsgd_bench.trial.consistency import Fingerprints

SLOWDOWN_DRAWS = 4096
"""Number of values of the uniform variate at which a plug-in slowdown is tested."""


def check_plugins(trials: Iterable[Trial]) -> None:
    """Test each distinct plug-in problem, graph and slowdown that the trials use.

    Raises
    ------
    ConfigError
        If one fails, breaks its interface, or is not reproducible.
    """
    trials = [trial for trial in trials if trial.sources]
    for spec in {msgspec.json.encode(t.slowdown): t.slowdown for t in trials}.values():
        if loader.is_pinned(spec.kind):
            _check_slowdown(spec)
    distinct = {key: trial for trial in trials if any(key := _plugin_key(trial))}
    if not distinct:
        return
    in_this_process = [_fingerprints(trial) for trial in distinct.values()]
    in_new_process = _fingerprints_in_new_process(list(distinct.values()))
    for first, second in zip(in_this_process, in_new_process, strict=False):
        if message := consistency.mismatch(first, second, "each time it is built"):
            raise ConfigError(message)


def _plugin_key(trial: Trial) -> tuple[bytes, bytes]:
    """Identify the plug-in problem and graphs of a trial; empty where it has none."""
    spec, graphs = trial.problem, consistency.graph_fingerprints(trial)
    return (
        msgspec.json.encode(spec) if loader.is_pinned(spec.kind) else b"",
        msgspec.json.encode(graphs) if graphs else b"",
    )


def _fingerprints(trial: Trial) -> Fingerprints:
    fingerprints = consistency.graph_fingerprints(trial)
    if loader.is_pinned(trial.problem.kind):
        problem = problems.make(trial.problem, trial.seed)
        if isinstance(problem, PluginProblem):
            dry_run(problem, trial.problem.batch)
        fingerprints |= consistency.problem_fingerprints(trial, problem)
    return fingerprints


def _fingerprints_in_new_process(trials: Sequence[Trial]) -> list[Fingerprints]:
    """Return the fingerprints that a new interpreter computes.

    The list is empty if that process fails; the ranks then report the cause. It is also
    empty inside an MPI job, where forking is unsafe and the ranks compare fingerprints.
    """
    if environment.launcher_rank() is not None:
        return []
    with environment.scratch_folder() as folder:
        result = folder / "fingerprints.json"
        finished = subprocess.run(
            [sys.executable, "-P", "-m", __name__, str(result)],
            input=json.dumps([trial.to_json() for trial in trials]).encode(),
            env=os.environ | {"PYTHONPATH": os.pathsep.join(map(str, sys.path))},
            capture_output=True,
            check=False,
        )
        if finished.returncode or not result.exists():
            return []
        return msgspec.json.decode(files.read_bytes(result), type=list[Fingerprints])


def _check_slowdown(spec: SlowdownSpec) -> None:
    subject = f"slowdown {spec.kind}"
    with user_errors(subject):
        first, second = (_slowdown_schedule(spec, seed) for seed in range(2))
    for factor in first[1]:
        if not 1.0 <= factor < math.inf:
            raise ConfigError(
                f"{subject} returns the factor {factor}: return a finite number of at "
                "least 1"
            )
    if first != second:
        raise ConfigError(
            f"{subject} gives different results for the same argument u, so "
            "algorithms would see different slowdowns: do not draw random numbers or "
            "keep state; use u, which is seeded and uniform in [0, 1)"
        )


def _slowdown_schedule(
    spec: SlowdownSpec, seed: int
) -> tuple[tuple[int, ...], list[float]]:
    """Return the slow ranks and a series of factors, with the global RNGs seeded."""
    with seeded(seed):
        kind = slowdowns.kind_of(spec)
        ranks = tuple(kind.named)
        rank = ranks[0] if ranks else 0
        steps = range(SLOWDOWN_DRAWS)
        factors = [kind.at(step / SLOWDOWN_DRAWS, rank, step / 100) for step in steps]
        # Make the number of calls odd, so that a plug-in that counts its calls gives a
        # different schedule the second time.
        return ranks, [float(factor) for factor in (*factors, kind.factor(0.5))]


def _write_fingerprints(result: Path) -> None:
    """Write the fingerprints of the trials on standard input to a file."""
    trials = [Trial.from_json(text) for text in json.load(sys.stdin.buffer)]
    for trial in trials:
        loader.trust(trial.sources)
    files.write_bytes(result, msgspec.json.encode([*map(_fingerprints, trials)]))


if __name__ == "__main__":
    _write_fingerprints(Path(sys.argv[1]))

"""Rejection of stored trials whose model has another size than it has now.

A model can change without its trial ids, if the workload reads a file of its own.
"""

from collections.abc import Hashable, Iterator
from contextlib import suppress
from pathlib import Path

import msgspec

from dsgd_bench.analysis.metrics.run_environment import RunEnvironment
from dsgd_bench.errors import ConfigError, TraceError
from dsgd_bench.plugins import loader
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import problem_cache
from dsgd_bench.trace import open_trace, trials


def check(study: Study, folder: Path) -> None:
    """Raise a `ConfigError` if `folder` has the study's problem at another size."""
    own: dict[Hashable, Trial] = {}
    for trial in study.trials:
        names = trial.problem.kind, *trial.problem.settings.values()
        if not trial.repeat and loader.sources_used_by(names):
            own.setdefault(_identify(trial), trial)
    for stored, path in _list_finished(folder) if own else ():
        key = _identify(stored)
        if key not in own or not (earlier := _read_parameters(stored, path)):
            continue
        problem_cache.release()  # a session may have built it before the edit
        current = problem_cache.build_problem(own.pop(key)).dimension
        if current != earlier:
            raise ConfigError(
                f"the model has {current:,} parameters, but {earlier:,} in the trials "
                f"in {folder}, although its code and arguments are the same: pass the "
                "file that you have edited, such as a YAML file, as an argument of "
                "the function, or use another --results folder"
            )
        if not own:
            return


def _identify(trial: Trial) -> Hashable:
    """Return what determines a model; the seed may choose a vocabulary."""
    problem = trial.problem
    return problem.kind, repr(problem.settings), trial.inputs, trial.seed


def _list_finished(folder: Path) -> Iterator[tuple[Trial, Path]]:
    """Yield the finished trials and pilot runs, each with the path of its trace."""
    for place in (*trials.find(folder), *trials.find(folder / trials.PILOT_RUNS)):
        if place.ready.exists() and (trial := trials.read_trial(place)):
            yield trial, place.trace


def _read_parameters(trial: Trial, path: Path) -> int:
    """Return the size of the model in a trace, or 0 if that is unknown."""
    with suppress(TraceError, msgspec.ValidationError):
        trace = open_trace(path)
        if fingerprint := RunEnvironment.of(trace.provenance).sample_fingerprint:
            return fingerprint.parameters
        has_wire_size = trial.network and trial.network.wire_bytes
        if not (trial.compute.parameters or has_wire_size or trial.benchmark):
            return trace.model_bytes // (8 if trial.problem.dtype == "float64" else 4)
    return 0

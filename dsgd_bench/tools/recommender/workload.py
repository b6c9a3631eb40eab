"""Measurement of the size and the gradient time of the user's workload."""

import platform
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

import msgspec
from msgspec import Struct

from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import TraceError
from dsgd_bench.io import files, printing
from dsgd_bench.report.tables.numbers import format_si
from dsgd_bench.spec.ranges import PositiveSeconds
from dsgd_bench.spec.trial import AlgorithmSpec, BudgetSpec, Study, Trial
from dsgd_bench.study import plan
from dsgd_bench.tools.recommender import condition_studies
from dsgd_bench.tools.recommender.conditions import Conditions, describe_training
from dsgd_bench.tools.recommender.prediction import layout
from dsgd_bench.tools.tuning import backends, study_tuning


@dataclass(frozen=True)
class Scenario:
    """The conditions of a prediction, with everything that was measured filled in.

    Attributes
    ----------
    conditions : Conditions
        They have the size and the gradient time of a workload in place of its name.
    notes : tuple of str
        Statements on what was measured.
    workload : Study, optional
        The study of the user's problem, if there is one.
    """

    conditions: Conditions
    notes: tuple[str, ...] = ()
    workload: Study | None = None


class GradientTiming(Struct, frozen=True):
    """The measured time of one gradient, and the host that measured it."""

    seconds: PositiveSeconds
    host: str


def prepare(requested: Conditions, results: Path) -> Scenario:
    """Measure the user's workload, if any, and warn of options without an effect.

    Raises
    ------
    ConfigError
        If the workload is invalid, or the model does not fit on the GPUs.
    TraceError
        If the measurement cannot be stored.
    """
    scenario = Scenario(requested)
    if requested.has_own_problem:
        scenario = _measure(requested, results)
    layout.check_fit(scenario.conditions)
    if requested.nodes == 1:
        alone = replace(scenario.conditions, bandwidth=None, latency=None)
        scenario = replace(scenario, conditions=alone)
    for warning in _unused_options(requested):
        printing.print_stderr(f"dsgd-bench: warning: {warning}")
    return scenario


def _unused_options(requested: Conditions) -> Iterator[str]:
    """Yield a warning for each given option that does not affect the answer."""
    if requested.nodes == 1 and (requested.bandwidth or requested.latency):
        yield "--bandwidth and --latency have no effect on one node"
    if requested.slow_ranks > 1 and requested.slow == 1:
        yield "the number of stragglers has no effect without a factor above 1"
    if requested.speeds and requested.slow > 1:
        yield "the slowdown factor has no effect beside a file of recorded speeds"
    if requested.slow_links > 1 and requested.link_bandwidth is None:
        yield "the number of slow links has no effect without their bandwidth"


def _measure(requested: Conditions, results: Path) -> Scenario:
    """Return the scenario with the size and gradient time of the user's workload."""
    study = condition_studies.read_own_study(requested)
    trial = study.trials[0]
    plan.estimate_costs(study)  # rejects a faulty problem before it is timed

    problem_only = Trial(
        ranks=1,
        algorithm=AlgorithmSpec(""),
        problem=trial.problem,
        budget=BudgetSpec(),
        inputs=tuple(file for file in trial.inputs if file.section == "problem"),
    )
    folder = study_tuning.log_folder(results, f"recommend-{study.name}")
    path = folder / f"gradient-time-{trial_id(problem_only)}.json"
    notes = []
    model_bytes = requested.bytes or plan.model_bytes(trial)
    if not requested.bytes:
        size = format_si(model_bytes, "B")
        notes.append(f"Model size: {size} of trainable {trial.problem.dtype} values.")

    seconds = requested.gradient_time
    emulated = {other.compute.seconds for other in study.trials}
    if not seconds and len(emulated) == 1 and trial.compute.seconds:
        seconds = trial.compute.seconds
        notes.append(f"Gradient time: {format_si(seconds, 's')}, from the study.")
    if not seconds:
        timing = _stored_timing(trial, path)
        seconds = timing.seconds
        notes.append(
            f"Gradient time: {format_si(seconds, 's')} for a batch of "
            f"{trial.problem.batch}, measured on the CPU of {timing.host} and kept in "
            f"{path}. For other hardware, such as a GPU, give --gradient-time."
        )

    timed = replace(requested, gradient_time=seconds)
    notes.append(
        "Only the size and gradient time of your workload are used. For the samples "
        f"that it needs, {describe_training(timed)}"
    )
    measured = replace(timed, bytes=model_bytes, study="", workload="", settings=())
    return Scenario(measured, tuple(notes), study)


def _stored_timing(trial: Trial, path: Path) -> GradientTiming:
    """Return the gradient time, measured once so that a prediction can be repeated."""
    with suppress(OSError, ValueError):
        return msgspec.json.decode(files.read_bytes(path), type=GradientTiming)
    timing = GradientTiming(backends.gradient_seconds(trial), platform.node())
    try:
        files.write_bytes(path, msgspec.json.encode(timing))
    except OSError as error:
        raise TraceError(
            f"cannot write {path} ({error.strerror}): choose another results folder"
        ) from None
    return timing

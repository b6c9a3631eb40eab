"""Measurement of the user's workload, and the choice of short runs or a prediction."""

import platform
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

import msgspec
from msgspec import Struct

from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError, TraceError
from dsgd_bench.io import files, printing
from dsgd_bench.report.tables.numbers import format_si
from dsgd_bench.spec.ranges import PositiveSeconds
from dsgd_bench.spec.trial import AlgorithmSpec, BudgetSpec, Study, Trial
from dsgd_bench.study import plan
from dsgd_bench.tools.recommender import condition_studies
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.prediction import layout
from dsgd_bench.tools.recommender.short_runs import run_time
from dsgd_bench.tools.tuning import backends, study_tuning
from dsgd_bench.tools.tuning.study_tuning import TuningSetup

MAX_RUN_SECONDS = 30.0
"""Limit on the CPU time of the gradients of one simulated run of the user's workload.
A search costs about ten such runs."""


@dataclass(frozen=True)
class Scenario:
    """The conditions to simulate, with everything that was measured filled in.

    Attributes
    ----------
    conditions : Conditions
        They name no workload unless it is trained.
    notes : tuple of str
        Statements on what was measured, and on which problem is simulated.
    replaced : Study, optional
        The user's workload as it would run on the machine, if it is not trained.
    is_predicted : bool
        Whether a long run is predicted, in place of simulating short ones.
    """

    conditions: Conditions
    notes: tuple[str, ...] = ()
    replaced: Study | None = None
    is_predicted: bool = False


class GradientTiming(Struct, frozen=True):
    """The measured time of one gradient, and the host that measured it."""

    seconds: PositiveSeconds
    host: str


def prepare(
    requested: Conditions,
    setup: TuningSetup,
    *,
    tune: bool = True,
    is_map: bool = False,
    trials: int | None = None,
    repeats: int | None = None,
) -> Scenario:
    """Measure the user's workload, if any, and decide what to simulate.

    Without `tune`, or with ``tune_on="proxy"``, the scenario is always of short runs.
    A target, `trials` or `repeats` select them too, unless an option asks for a long
    run. Every argument that has no effect gets a warning.

    Raises
    ------
    ConfigError
        If the workload is invalid, or has no target and none can be derived, which
        requires `tune`.
    TraceError
        If the measurement cannot be stored.
    """
    may_predict = tune and requested.tune_on == "auto"
    if not may_predict:
        _reject_long_run_options(requested)
    given = {"--target": requested.target, "--trials": trials, "--repeats": repeats}
    short_run_options = [flag for flag, value in given.items() if value is not None]
    if short_run_options and not _long_run_options(requested):
        may_predict = False
    if requested.has_own_problem:
        scenario = _measure(requested, setup, may_predict=may_predict)
    else:
        scenario = Scenario(requested, is_predicted=may_predict)
    layout.check_fit(scenario.conditions)
    if scenario.is_predicted and requested.nodes == 1:
        alone = replace(scenario.conditions, bandwidth=None, latency=None)
        scenario = replace(scenario, conditions=alone)
    for warning in _unused_options(requested, scenario, short_run_options):
        printing.print_stderr(f"dsgd-bench: warning: {warning}")
    if scenario.is_predicted:
        return scenario
    for note in scenario.notes:
        setup.announce(note)
    if scenario.conditions.has_own_problem:
        return _with_target(scenario, setup, tune=tune and not is_map)
    return scenario


def _long_run_options(requested: Conditions) -> list[str]:
    given = {
        "--tokens": requested.tokens,
        "--efficiency": requested.efficiency,
        "--set": requested.settings and not requested.has_own_problem,
    }
    return [flag for flag, value in given.items() if value]


def _unused_options(
    requested: Conditions, scenario: Scenario, short_run_options: Sequence[str]
) -> Iterator[str]:
    """Yield a warning for each given option that does not affect the answer."""
    if scenario.is_predicted:
        reason = "".join(_long_run_options(requested)[:1])
        for flag in short_run_options:
            yield f"{flag} has no effect, because {reason} asks for a long run"
        if requested.nodes == 1 and (requested.bandwidth or requested.latency):
            yield "--bandwidth and --latency have no effect on one node"
    elif scenario.replaced is not None and requested.target is not None:
        yield (
            "--target has no effect on the proxy problem; --tune-on workload trains "
            "your own"
        )
    if requested.slow_ranks > 1 and requested.slow == 1:
        yield "the number of stragglers has no effect without a factor above 1"
    if requested.speeds and requested.slow > 1:
        yield "the slowdown factor has no effect beside a file of recorded speeds"
    if requested.slow_links > 1 and requested.link_bandwidth is None:
        yield "the number of slow links has no effect without their bandwidth"


def _reject_long_run_options(requested: Conditions) -> None:
    if flags := _long_run_options(requested):
        raise ConfigError(
            f"{flags[0]} is for the prediction of a long run, but --no-tune and "
            "--tune-on simulate short runs: remove one of them"
        )


def _measure(
    requested: Conditions, setup: TuningSetup, *, may_predict: bool
) -> Scenario:
    """Measure the user's workload, and decide whether to train it."""
    if _long_run_options(requested) and requested.target is None:
        requested = replace(requested, target=0.0)  # a prediction needs none
    study = condition_studies.build_study(requested, 1)
    trial = study.trials[0]
    plan.estimate_costs(study)  # rejects a faulty problem before it is timed

    problem_only = Trial(
        ranks=1,
        algorithm=AlgorithmSpec(""),
        problem=trial.problem,
        budget=BudgetSpec(),
        inputs=tuple(file for file in trial.inputs if file.section == "problem"),
    )
    folder = study_tuning.log_folder(setup.results, study.name)
    path = folder / f"gradient-time-{trial_id(problem_only)}.json"
    model_bytes, timing = plan.model_bytes(trial), _stored_timing(trial, path)
    seconds = requested.gradient_time or _emulated_seconds(requested)
    measured = replace(requested, gradient_time=seconds or timing.seconds)
    notes = _describe_measurement(requested, trial, model_bytes, timing, path)
    study = condition_studies.build_study(measured, 1)
    if not (reason := _reason_not_to_train(measured, study, timing.seconds)):
        return Scenario(measured, (*notes, "Your own workload is simulated."))
    if may_predict:
        notes += (
            f"Only the size and gradient time of your workload are used, {reason}.",
        )
    else:
        notes += (f"The proxy problem stands in for your workload, {reason}.",)
    proxy = condition_studies.with_proxy(measured, model_bytes)
    return Scenario(
        proxy, notes, condition_studies.as_on_machine(measured), may_predict
    )


def _with_target(scenario: Scenario, setup: TuningSetup, *, tune: bool) -> Scenario:
    """Return the scenario with a target, which is derived if the workload has none."""
    study = condition_studies.build_study(scenario.conditions, 1)
    if study.trials[0].measure.has_target:
        return scenario
    if not tune:
        raise ConfigError(
            "an untuned ranking of a workload needs a target loss: give --target, or "
            "let recommend tune, which derives one"
        )
    target = study_tuning.relative_target(study, setup)
    note = "The target loss is derived from a tuned AllReduce-SGD; --target sets it."
    return Scenario(
        replace(scenario.conditions, target=target), (*scenario.notes, note)
    )


def _emulated_seconds(requested: Conditions) -> float | None:
    """Return the gradient time that the user's study emulates, if it has just one."""
    trials = condition_studies.read_own_study(requested).trials
    times = {trial.compute.seconds for trial in trials}
    return (times.pop() or None) if len(times) == 1 else None


def _stored_timing(trial: Trial, path: Path) -> GradientTiming:
    """Return the gradient time, measured once so that a recommendation can resume."""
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


def _describe_measurement(
    requested: Conditions,
    trial: Trial,
    model_bytes: int,
    timing: GradientTiming,
    path: Path,
) -> tuple[str, ...]:
    """Return the origin of the model size and the gradient time, unless given."""
    notes = []
    if not requested.bytes:
        size = format_si(model_bytes, "B")
        notes.append(f"Model size: {size} of trainable {trial.problem.dtype} values.")
    if requested.gradient_time:
        return tuple(notes)
    if seconds := _emulated_seconds(requested):
        return (*notes, f"Gradient time: {format_si(seconds, 's')}, from the study.")
    return (
        *notes,
        f"Gradient time: {format_si(timing.seconds, 's')} for a batch of "
        f"{trial.problem.batch}, measured on the CPU of {timing.host} and kept in "
        f"{path}. For other hardware, such as a GPU, give --gradient-time.",
    )


def _reason_not_to_train(requested: Conditions, study: Study, seconds: float) -> str:
    """Return why the study's problem is not trained, or ``""``."""
    if flags := _long_run_options(requested):
        return f"because {flags[0]} asks for a long run"
    if requested.tune_on != "auto":
        return "as requested" if requested.tune_on == "proxy" else ""
    costs = plan.estimate_costs(study)
    try:
        plan.check_memory(costs)
    except ConfigError:
        return f"as it does not fit in memory on {requested.ranks} simulated ranks"
    trial = study.trials[0]
    run_seconds = trial.ranks * run_time.budget_steps(trial) * seconds
    if run_seconds <= MAX_RUN_SECONDS:
        return ""
    return (
        f"as one simulated run of it would take {run_time.format_seconds(run_seconds)} "
        "(--tune-on workload accepts that)"
    )

"""The lines on the cost of a sweep, from the forecast of its plan."""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from msgspec import structs

from dsgd_bench.analysis.stats.speedup_interval import MIN_SEEDS
from dsgd_bench.batch.slurm import gpus
from dsgd_bench.cli.console import format_duration
from dsgd_bench.cli.job_costs import format_hours
from dsgd_bench.io.phrases import format_roughly, pluralize
from dsgd_bench.problems.base import extras_of
from dsgd_bench.report.tables.numbers import format_rounded, format_span
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import BudgetSpec, Study, Trial
from dsgd_bench.study import problem_cache
from dsgd_bench.study.estimates.batch_costs import ASSUMED_SECONDS, RunCosts, TimedRun
from dsgd_bench.study.estimates.forecast import forecast_batches
from dsgd_bench.study.experiments import is_workload, read_experiment
from dsgd_bench.sweep.plan import has_one_batch
from dsgd_bench.sweep.stages import Batch, Purpose

STAGE_NAMES = {
    Purpose.PILOT: "pilot",
    Purpose.PROBES: "probes",
    Purpose.RACE: "race",
    Purpose.ANSWER: "trials",
}

TIMED_STEPS = 1000
"""The steps of plain DDP from which the cost of the user's training is extrapolated."""


class Summary(NamedTuple):
    """The lines on a sweep's cost, its duration, and its answer's likely trials."""

    lines: list[str]
    duration: str
    trials: list[Trial]


def summarize(
    study: Study,
    machine: Machine,
    results: Path | None = None,
    *,
    confirms: bool = False,
) -> Summary | None:
    """Return the remaining cost of a workload's sweep, or of a plan of several batches.

    Any other study has no summary.
    """
    first = study.trials[0]
    is_workload_sweep = bool(study.tables and first.origins) and is_workload(study)
    if not (is_workload_sweep or first.is_timing_only) and has_one_batch(
        read_experiment(study, confirms=confirms)
    ):
        return None
    forecast = forecast_batches(study, machine, results, confirms=confirms)
    if first.network or not forecast.steady:
        return Summary([], format_duration(0), forecast.answer)

    costs = RunCosts(study, machine)
    steady, noisy = map(costs.time_on_mpi, (forecast.steady, forecast.noisy))
    known = costs.find_gradient_seconds()
    unit = "GPU-hours" if uses_gpus(study, machine) else "rank-hours"
    milliseconds = 1000 * (known or ASSUMED_SECONDS)
    total = f"estimated cost at {milliseconds:.3g} ms per gradient: "
    total += _describe_total(steady, unit)
    duration = format_duration(_add_seconds(steady))
    lines = [total, *_describe_parts(steady)]
    if _add_seconds(noisy) > _add_seconds(steady):
        seeds = max(MIN_SEEDS, *(trial.repeat + 1 for trial in study.trials))
        lines[0] += f", for {seeds} seeds"
        limit = _describe_total(noisy, unit)
        lines.append(f"at the race's limit, if the seeds differ widely: {limit}")
        duration += f" to {format_duration(_add_seconds(noisy))}"
    lines += _compare_with_training(forecast.answer, costs, steady, noisy)
    if not known:
        duration = "unknown"
        lines.append(
            "    that gradient time is assumed: give yours to plan as --gradient-time"
        )
    pilot = [run.trial for run in steady if run.purpose is Purpose.PILOT]
    if any(x.measure.has_target and x.origins["budget"] != "written" for x in pilot):
        lines.append(
            "    your target is assumed to take --target-steps; only the pilot can tell"
        )
    if machine.slurm and not machine.links.bandwidth:
        lines.append(
            "    links of 10 Gbit/s are assumed: give yours as links.bandwidth in the "
            "machine file"
        )
    return Summary(lines, duration, forecast.answer)


def uses_gpus(study: Study, machine: Machine) -> bool:
    """Return whether the trials compute on GPUs, or their jobs request some."""
    has_request = machine.slurm is not None and gpus.count_per_node(machine.slurm) > 0
    return has_request or any(trial.compute.device != "cpu" for trial in study.trials)


def _compare_with_training(
    answer: Sequence[Trial], costs: RunCosts, *sweeps: Sequence[TimedRun]
) -> list[str]:
    """Return the cost of the `sweeps` in the user's trainings, if it is known."""
    plain = [x for x in answer if x.cell.is_plain_ddp and x.cell.job]
    if not plain:
        return []
    trial = min(plain, key=lambda x: (-x.mpi_ranks, x.slowdown.kind != "none"))
    job = extras_of(problem_cache.outline_problem(trial)).workload_settings
    if not job.steps:
        return []
    samples = job.steps * job.accumulation * (job.batch or trial.rank_batch)
    samples *= job.ranks or trial.mpi_ranks
    measure = structs.replace(trial.measure, stop_at_target=False)
    trial = structs.replace(
        trial, measure=measure, budget=BudgetSpec(steps=TIMED_STEPS)
    )
    (run,) = costs.time_on_mpi([Batch(Purpose.ANSWER, [trial])])
    # The rank-seconds of a sample hardly depend on the number of ranks.
    training = samples * run.duration.training / (TIMED_STEPS * trial.step_batch)
    counts = []
    for runs in sweeps:
        seconds = sum(x.trial.mpi_ranks * x.duration.total for x in runs)
        counts.append(seconds / training)
    text = format_span(counts, lambda count: format_rounded(count, 2))
    return [f"the sweep costs about {text} of your trainings of {job.steps:,} steps"]


def _add_seconds(runs: Sequence[TimedRun]) -> float:
    return sum(run.duration.total for run in runs)


def _format_rank_hours(runs: Sequence[TimedRun], phase: str = "total") -> str:
    seconds = sum(run.trial.mpi_ranks * getattr(run.duration, phase) for run in runs)
    return format_hours(seconds / 3600)


def _describe_total(runs: Sequence[TimedRun], unit: str) -> str:
    return f"{_format_rank_hours(runs)} {unit}, in {format_roughly(_add_seconds(runs))}"


def _describe_parts(runs: Sequence[TimedRun]) -> list[str]:
    """Return the lines that divide the hours by stage and by phase."""
    stages = []
    for purpose, name in STAGE_NAMES.items():
        if own := [run for run in runs if run.purpose is purpose]:
            count = pluralize(len(own), "run")
            stages.append(f"{name} {_format_rank_hours(own)} ({count})")
    setup, training, evaluation = (
        _format_rank_hours(runs, phase) for phase in ("setup", "training", "evaluation")
    )
    return [
        f"    by stage: {', '.join(stages)}",
        f"    by phase: set-up {setup}, training {training}, evaluation {evaluation}",
    ]

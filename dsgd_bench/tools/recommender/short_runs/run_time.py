"""Estimates of the wall time of a recommendation, from its simulated steps."""

from collections.abc import Sequence

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.spec.tuning import TuneSpec
from dsgd_bench.study import plan
from dsgd_bench.tools.tuning import backends
from dsgd_bench.tools.tuning.tasks import SearchTask
from dsgd_bench.trial.budget import step_limits

RANK_SECONDS, STEP_SECONDS = 3e-3, 6e-4
"""CPU time to start one simulated rank, and for one step without its gradient."""

TIMING_STEPS = 10
"""Typical steps per worker of a timing run."""

TUNED_BUDGET_SHARE = 0.35
"""Typical share of its budget that a run of a search uses."""

RUNS_PER_TRIAL, REPORTED_RUNS = 1.4, 5
"""Typical runs of an algorithm: per trial and seed of its search, and afterwards."""

UNTUNED_RUNS = 2
"""Cost of an untuned ranking and its sensitivity analysis, relative to the ranking."""

FEWEST_SEARCHES = 3
"""AllReduce-SGD, another pacesetter and the control are always tuned."""


def describe_tuned(tasks: Sequence[SearchTask], options: TuneSpec, jobs: int) -> str:
    """Return the estimate for screening all `tasks` and tuning some of them."""
    trial = tasks[0].trial
    screening = _parallel(_run_seconds(trial, TIMING_STEPS), len(tasks), jobs)
    search = _search_seconds(trial, options)
    low, high = (
        screening + search + _parallel(search, count - 2, jobs)
        for count in (FEWEST_SEARCHES, len(tasks))
    )
    total = " to ".join(dict.fromkeys(map(format_seconds, (low, high))))
    return (
        f"estimated run time with -j {jobs}: {format_seconds(screening)} for the "
        f"timing table, and {total} in all, depending on how many can still win"
    )


def describe_rest(tasks: Sequence[SearchTask], options: TuneSpec, jobs: int) -> str:
    """Return the estimate for tuning `tasks`, which include the control."""
    search = _search_seconds(tasks[0].trial, options) if tasks else 0.0
    seconds = format_seconds(_parallel(search, len(tasks), jobs))
    return f"searches left: {len(tasks)}; about {seconds} until the verdict"


def describe_untuned(study: Study, jobs: int, runs: float = UNTUNED_RUNS) -> str:
    """Return the estimate for simulating every trial of a study `runs` times."""
    trial = study.trials[0]
    mean_ranks = sum(other.ranks for other in study.trials) / len(study.trials)
    run = _run_seconds(trial, budget_steps(trial)) * mean_ranks / trial.ranks
    seconds = _parallel(runs * run, len(study.trials), jobs)
    return f"estimated run time with -j {jobs}: {format_seconds(seconds)}"


def format_seconds(seconds: float) -> str:
    """Format a rough duration, such as "15 s", "4 min" or "3 h"."""
    for unit, length in (("h", 3600), ("min", 60)):
        if seconds >= 1.5 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{max(1, round(seconds / 5)) * 5} s"


def _parallel(seconds: float, count: int, jobs: int) -> float:
    return seconds * max(1.0, count / jobs)


def _search_seconds(trial: Trial, options: TuneSpec) -> float:
    runs = RUNS_PER_TRIAL * options.trials * options.seeds + REPORTED_RUNS
    return runs * _run_seconds(trial, TUNED_BUDGET_SHARE * budget_steps(trial))


def _run_seconds(trial: Trial, steps: float) -> float:
    step = STEP_SECONDS + backends.gradient_seconds(trial)
    return trial.ranks * (RANK_SECONDS + steps * step)


def budget_steps(trial: Trial) -> float:
    """Return the steps per worker that a trial's budget allows."""
    servers = ALGORITHMS[trial.algorithm.kind].servers(
        trial.algorithm.settings, trial.ranks
    )
    samples = plan.estimate_cost(trial).samples
    limits = step_limits(trial, trial.ranks - servers, samples)
    if trial.budget.seconds:
        limits.append(trial.budget.seconds / trial.compute.seconds)
    return min(limits)

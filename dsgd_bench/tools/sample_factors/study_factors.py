"""The sample factors of a whole study: the order of its searches, and its warnings.

Every algorithm is tuned for the final validation loss, with equally many tried
settings. Settings that determine the traffic keep the study's values, because more
communication would always win. All-reduce is tuned on a ladder of budgets, from 1/64 to
twice the study's. The factor is the study's budget, divided by the budget at which
all-reduce reaches the algorithm's loss on fresh seeds.

A poorly tuned algorithm gets too high a factor, and a poorly tuned baseline makes all
factors too low. Six seeds give intervals about 2.4 times narrower than three.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import timedelta
from functools import partial

from msgspec import structs

from dsgd_bench.analysis.mechanism import budget_warning
from dsgd_bench.config import networks, tuned
from dsgd_bench.config.cluster import DEFAULT_CLUSTER
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import printing
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import process_pool
from dsgd_bench.study.plan import TRIAL_OVERHEAD_SECONDS
from dsgd_bench.study.progress import show_task_progress
from dsgd_bench.tools.sample_factors import configurations, results
from dsgd_bench.tools.sample_factors.configurations import Comparison
from dsgd_bench.tools.sample_factors.ladder import FIRST_RUNGS, Ladder, rung_task
from dsgd_bench.tools.sample_factors.measurement import TunedResult, measure, most_runs
from dsgd_bench.tools.sample_factors.results import BaselineCurve, Efficiency
from dsgd_bench.tools.sample_factors.workload import (
    WorkloadSizes,
    global_batch,
    workers_of,
)
from dsgd_bench.tools.tuning import backends, study_tuning
from dsgd_bench.tools.tuning.ranges import MIN_EXCHANGES
from dsgd_bench.tools.tuning.study_tuning import TuningSetup
from dsgd_bench.tools.tuning.tasks import SearchTask
from dsgd_bench.tools.tuning.tuner import Tuner
from dsgd_bench.trial import gradient_time
from dsgd_bench.trial.scoring.evaluation_limits import PASSES_PER_GRADIENT

MIN_SEEDS = 3
"""Fewest fresh seeds; two would make the interval three times as wide again."""

SIMULATED_STEP_SECONDS = 1e-4
"""Approximate CPU time of a simulated worker's step, without its gradient."""


class EfficiencyStudy:
    """A study whose sample factors can be measured; creating it runs nothing.

    Raises
    ------
    ConfigError
        If the study is invalid, or cannot yield sample factors.
    TraceError
        If the folder of the logs cannot be created.
    """

    def __init__(self, study: Study, setup: TuningSetup) -> None:
        if not study.tables:
            raise ConfigError(f"{study.path} is a trace: give a study file")
        study = networks.with_nodes_of(study, setup.cluster)
        try:
            options = tuned.tune_options(study.tables)
            self._configurations = configurations.configurations_of(study, options)
        except ConfigError as error:
            raise ConfigError(f"{study.path}: {error}") from None
        repeats = study.tables["study"].get("repeats", study_tuning.REPEATS)
        trials = [each.task.trial for each in self._configurations]
        first = min(trial.seed - trial.repeat for trial in trials)
        tuner = study_tuning.make_tuner(
            structs.replace(study, trials=tuple(trials)), options, setup, repeats
        )
        seeds = range(first, first + max(repeats, MIN_SEEDS))
        self._tuner, self._setup = replace(tuner, study_seeds=seeds), setup
        self._path = study.path
        self._comparisons = configurations.comparisons_of(self._configurations, options)
        self._measured: dict[str, TunedResult] = {}
        self._warnings: list[str] = []
        for comparison in self._comparisons:
            trial, epoch = comparison.baselines[0].trial, comparison.workload.samples
            if (epochs := _repeated_epochs(trial, epoch)) is not None:
                self._warn(
                    f"the budget repeats the data ({epochs:.3g} epochs of "
                    f"{epoch:,} samples), so the factors may not hold for training on "
                    "fresh samples: use more data, or lower study.budget"
                )

    def describe_cost(self) -> str:
        """Describe the cost of all searches, if no ladder has to be extended."""
        searches = {}
        for each in self._comparisons:
            rungs = [rung_task(each.baselines[0], rung) for rung in FIRST_RUNGS]
            for task in [*rungs, *each.baselines, *_tasks(each)]:
                runnable = self._runnable(task)
                searches[trial_id(runnable.trial)] = runnable, each.workload
        return describe_cost(list(searches.values()), self._tuner)

    def measure(self) -> Efficiency:
        """Run all searches that are not in the logs, and read the sample factors.

        The baselines run first, so that a useless one ends the measurement early.

        Raises
        ------
        ConfigError
            If a baseline diverges, or its loss does not fall with the budget.
        LaunchError
            If a run on MPI is stopped, or a helper process dies.
        TraceError
            If the logs cannot be written.
        """
        comparisons = self._comparisons
        rivals = [each.baselines for each in comparisons if len(each.baselines) > 1]
        self._run([task for tasks in rivals for task in tasks], "baseline optimizers")
        ladders = [Ladder(self._best_baseline(each)) for each in comparisons]
        self._climb(ladders, [FIRST_RUNGS] * len(ladders), "baseline")
        for ladder in ladders:
            try:
                ladder.check()
            except ConfigError as error:
                raise ConfigError(f"{self._path}: {error}") from None
            if not ladder.falls_significantly:
                self._warn(
                    "the baseline's loss falls by less than its noise from half of the "
                    "budget to all of it, so the intervals are wide: raise "
                    "study.repeats, or lower study.budget"
                )
        self._run([task for each in comparisons for task in _tasks(each)], "algorithms")
        while True:
            missing = [
                ladder.missing_rungs(map(self._result, _tasks(each)))
                for each, ladder in zip(comparisons, ladders, strict=True)
            ]
            if not any(missing):
                return self._summarize(ladders)
            self._climb(ladders, missing, "baseline at further budgets")

    def _best_baseline(self, comparison: Comparison) -> SearchTask:
        if len(comparison.baselines) == 1:
            return comparison.baselines[0]
        return min(comparison.baselines, key=lambda t: self._result(t).search_loss)

    def _climb(
        self, ladders: Sequence[Ladder], rungs: Sequence[Sequence[int]], stage: str
    ) -> None:
        """Measure the given rungs of each ladder."""
        wanted = [
            (ladder, rung, rung_task(ladder.baseline, rung))
            for ladder, numbers in zip(ladders, rungs, strict=True)
            for rung in numbers
        ]
        self._run([task for *_, task in wanted], stage)
        for ladder, rung, task in wanted:
            ladder.rungs[rung] = self._result(task)

    def _run(self, tasks: Sequence[SearchTask], stage: str) -> None:
        """Measure the new tasks, the longest first so that all processes stay busy."""
        runnable = {trial_id(each.trial): each for each in map(self._runnable, tasks)}
        keys = [key for key in runnable if key not in self._measured]
        if not keys:
            return
        keys.sort(key=lambda key: -_gradients(runnable[key]))
        setup, tuner = self._setup, self._tuner
        setup.announce(f"{stage}: {len(keys)} search{'es' * (len(keys) > 1)}")
        outcomes = process_pool.map_unordered(
            partial(measure, silent=setup.silent),
            [(runnable[key], tuner) for key in keys],
            setup.jobs if tuner.backend.name == "simulator" else 1,
        )
        with show_task_progress(len(keys), silent=setup.silent) as finished:
            for index, measurement in outcomes:
                self._measured[keys[index]] = measurement
                finished(runnable[keys[index]].label)

    def _runnable(self, task: SearchTask) -> SearchTask:
        """Return a task as the backend runs it; equal trials share their runs."""
        simulated = self._tuner.backend.name == "simulator"
        trial = configurations.without_timing(task.trial, simulated=simulated)
        setup = self._setup
        if trial is not task.trial:
            setup = replace(setup, cluster=DEFAULT_CLUSTER)
        trial = study_tuning.stand_in_for(trial, self._tuner, setup)
        return replace(task, trial=structs.replace(trial, seed=0, repeat=0))

    def _result(self, task: SearchTask) -> TunedResult:
        return self._measured[trial_id(self._runnable(task).trial)]

    def _summarize(self, ladders: Sequence[Ladder]) -> Efficiency:
        rows, curves, backend = {}, [], self._tuner.backend.name
        for comparison, ladder in zip(self._comparisons, ladders, strict=True):
            curve = BaselineCurve(
                [rung.samples for rung in ladder.curve],
                [rung.losses for rung in ladder.curve],
                [],
            )
            for each in comparison.configurations:
                row = results.make_row(each, self._result(each.task), ladder, backend)
                rows[id(each)] = row
                curve.rows.append(row)
            curves.append(curve)
            rungs = [rung_task(ladder.baseline, rung) for rung in sorted(ladder.rungs)]
            trial, epoch = comparison.baselines[0].trial, comparison.workload.samples
            epochs = _repeated_epochs(rungs[-1].trial, epoch)
            if epochs and not _repeated_epochs(trial, epoch):
                self._warn(
                    f"the baseline's longest run repeats the data ({epochs:.3g} "
                    "epochs), so bounds and factors below 1 may be too low: use more "
                    "data"
                )
            if kink := ladder.kink:
                self._warn(
                    f"the baseline is worse after {kink[1]} steps than after "
                    f"{kink[0]}, so factors that are read there are unreliable: raise "
                    "tune.trials, or decay the learning rate with optimizer.schedule"
                )
            for task in [*rungs, *_tasks(comparison)]:
                for message in _search_warnings(task, self._result(task), epoch):
                    self._warn(message)
        ordered = tuple(rows[id(each)] for each in self._configurations)
        return Efficiency(ordered, tuple(curves), tuple(self._warnings))

    def _warn(self, message: str) -> None:
        if message not in self._warnings:
            self._warnings.append(message)
            printing.print_stderr(f"warning: {message}")


def _tasks(comparison: Comparison) -> list[SearchTask]:
    return [each.task for each in comparison.configurations]


def _repeated_epochs(trial: Trial, epoch: int) -> float | None:
    """Return a trial's epochs, if more than its last step repeats samples."""
    steps, batch = trial.budget.steps or 0, global_batch(trial)
    return steps * batch / epoch if (steps - 1) * batch >= epoch else None


def _gradients(task: SearchTask) -> int:
    return workers_of(task.trial) * (task.trial.budget.steps or 0)


def _search_warnings(
    task: SearchTask, measurement: TunedResult, epoch_samples: int
) -> Iterator[str]:
    if measurement.failure:
        yield f"{task.label} {measurement.failure}"
        return
    trial = measurement.trial
    if warning := budget_warning(trial, task.label, trial.budget.steps, epoch_samples):
        yield warning
    if measurement.raised:
        yield (
            f"{task.label} raised an exception with some settings, which count as "
            f"diverged ({measurement.raised}): if they are valid, fix the error"
        )
    if measurement.at_edge:
        yield (
            f"{task.label} is best at the edge of the values tried for "
            f"{' and '.join(measurement.at_edge)}: start from a better value, raise "
            "tune.trials, or widen tune.ranges"
        )
    period, steps = measurement.runs[0].regime.period, task.trial.budget.steps or 0
    if period > 1 and steps < MIN_EXCHANGES * period:
        yield (
            f"{task.label} has fewer than {MIN_EXCHANGES} periods in {steps} steps, so "
            "its factor may not hold for long training: raise study.budget"
        )


def describe_cost(
    searches: Sequence[tuple[SearchTask, WorkloadSizes]], tuner: Tuner
) -> str:
    """Describe the cost of searches if none of their runs is stopped or resumed."""
    runs, simulated = most_runs(tuner), tuner.backend.name == "simulator"
    steps = runs * sum(task.trial.budget.steps or 0 for task, _ in searches)
    text = (
        f"cost: {len(searches)} searches, up to {runs * len(searches):,} runs of "
        f"{steps:,} steps in all"
    )
    if any(task.trial.compute.device != "cpu" for task, _ in searches):
        return text  # a gradient on this CPU says nothing about the GPU
    timed: dict[str, float] = {}
    seconds = 0.0
    for task, workload in searches:
        trial = task.trial
        if (key := repr((trial.problem, trial.rank_batch))) not in timed:
            timed[key] = backends.gradient_seconds(trial)
        evaluation = workload.evaluated / trial.rank_batch / PASSES_PER_GRADIENT
        seconds += timed[key] * evaluation
        gradient = timed[key] * trial.compute.accumulation
        if simulated:
            step = gradient * trial.ranks_per_worker + SIMULATED_STEP_SECONDS
            seconds += step * workers_of(trial) * (trial.budget.steps or 0)
        else:
            step = max(gradient, gradient_time.mean_seconds(trial.compute))
            seconds += step * (trial.budget.steps or 0) + TRIAL_OVERHEAD_SECONDS
    kind = "of CPU time" if simulated else "without communication and slowdowns"
    return f"{text}, about {timedelta(seconds=round(runs * seconds))} {kind}"

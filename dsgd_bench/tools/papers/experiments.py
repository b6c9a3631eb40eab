"""The runs behind the papers' claims: shipped studies and convergence tests."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

import numpy as np
from msgspec import structs

from dsgd_bench import problems
from dsgd_bench.analysis.claims.catalog import Paper, StudyUse, read_catalog
from dsgd_bench.analysis.claims.observations import (
    Labels,
    Observation,
    labels_of,
    observe_times,
    observe_training,
)
from dsgd_bench.analysis.claims.verdicts import MIN_SEEDS
from dsgd_bench.api.execution import results_of, simulate_with_progress
from dsgd_bench.config import networks, shipped
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError, LaunchError
from dsgd_bench.spec.trial import BudgetSpec, Study, Trial
from dsgd_bench.study.loader import read_study
from dsgd_bench.tools.papers import convergence_runs
from dsgd_bench.tools.sample_factors.final_evaluation import INTERVALS
from dsgd_bench.tools.sample_factors.workload import global_batch
from dsgd_bench.tools.tuning.study_tuning import TuningSetup
from dsgd_bench.trace.reader import Trace


class PaperTrials(NamedTuple):
    """The trials of one shipped study that the papers read.

    Attributes
    ----------
    simulated : Study
        The trials that run once per seed, with the study's own learning rate.
    trained : set of str
        The ids of the `simulated` trials whose accuracy is read.
    """

    simulated: Study
    trained: set[str]


def observe(
    papers: Sequence[Paper], setup: TuningSetup, *, quick: bool
) -> list[Observation]:
    """Run what the papers need and the results folder lacks; return all results.

    Raises
    ------
    ConfigError
        If a data set is missing; nothing has run then.
    LaunchError
        If a run fails, or another process is running it.
    TraceError
        If the results folder cannot be written.
    """
    plans = plan_studies(papers, quick=quick)
    for plan in plans:
        if not quick:
            try:
                problems.make_for(plan.simulated.trials[0])
            except ConfigError as error:
                raise ConfigError(
                    f"{error}; the whole test takes about two CPU-hours, and --quick "
                    "needs no download"
                ) from None
    observations: list[Observation] = []
    for number, plan in enumerate(plans, 1):
        setup.announce(f"study {number} of {len(plans)}: {plan.simulated.name}")
        observations += _simulate(plan, setup)
    wanted = [labels for paper in papers for labels in paper.selections(timed=False)]
    conditions = list(convergence_runs.select_conditions(wanted))
    for number, condition in enumerate(conditions, 1):
        setup.announce(f"convergence test {number} of {len(conditions)}")
        observations += convergence_runs.observe(condition, quick=quick)
    return observations


def plan_studies(papers: Sequence[Paper], *, quick: bool) -> list[PaperTrials]:
    """Return the shipped studies, each cut down to the trials that the papers read."""
    timed, trained = (
        [labels for paper in papers for labels in paper.selections(timed=is_timed)]
        for is_timed in (True, False)
    )
    plans = []
    for name, use in read_catalog().studies.items():
        if not any(labels["study"] == name for labels in (*timed, *trained)):
            continue
        study = _read_study(name, use, quick=quick)
        full = tuple(t for t in study.trials if _is_wanted(name, t, trained))
        brief = [
            t for t in study.trials if _is_wanted(name, t, timed) and t not in full
        ]
        if use.timed_epochs and not quick:
            budget = BudgetSpec(epochs=use.timed_epochs)
            brief = [structs.replace(trial, budget=budget) for trial in brief]
        simulated = structs.replace(study, trials=(*full, *brief))
        ids = set(map(trial_id, full))
        plans.append(PaperTrials(simulated, ids))
    return plans


def _read_study(name: str, use: StudyUse, *, quick: bool) -> Study:
    tables = dict(read_study(shipped.studies()[name]).tables)
    listed = tables["algorithm"]
    tables["algorithm"] = (listed if isinstance(listed, list) else [listed]) + use.added
    tables["exclude"] = [*tables.get("exclude", ()), *use.exclude]
    changes = use.changes | {"study.repeats": MIN_SEEDS}
    if quick:
        changes |= use.quick | {"study.repeats": 1}
        for table in tables["algorithm"]:
            table.update(use.quick_settings.get(str(table["kind"]), {}))
    return networks.with_simulated_network(read_study(tables, changes, name=name))


def _is_wanted(study: str, trial: Trial, wanted: Sequence[Labels]) -> bool:
    labels = labels_of(study, trial).items()
    return any(each.items() <= labels for each in wanted)


def _simulate(plan: PaperTrials, setup: TuningSetup) -> Iterator[Observation]:
    study = plan.simulated
    ran = simulate_with_progress(study, setup.results, setup.jobs, silent=setup.silent)
    if ran.failed:
        raise LaunchError(f"a trial of {study.name} failed: {ran.failed[0][1]}")
    if ran.locked or ran.stopped:
        raise LaunchError(
            f"trials in {ran.folder} were stopped or are running in another process: "
            "repeat the command later"
        )
    trials = {trial_id(trial): trial for trial in study.trials}
    results = results_of(ran, study)
    for group in results.report.studies[0].groups:
        trial = trials[group.first.trial.id]
        labels = labels_of(study.name, trial)
        if group.first.trial.id not in plan.trained:
            yield observe_times(labels, group)
            continue
        observation = observe_training(labels, group)
        if not observation.diverged:
            traces = [results.traces[run.trial.id] for run in group.runs]
            observation = replace(
                observation,
                losses=_mean_curve(traces, "loss"),
                loss_seconds=_mean_curve(traces, "start"),
            )
        yield replace(observation, lr=trial.optimizer.scaled_lr(global_batch(trial)))


def _mean_curve(traces: Sequence[Trace], variable: str) -> tuple[float, ...]:
    """Return a variable's mean over seeds, in equal parts of all workers' steps."""
    curves = []
    for trace in traces:
        is_gradient = trace["samples"] > 0
        values = trace[variable][is_gradient][np.argsort(trace["start"][is_gradient])]
        curves.append([part.mean() for part in np.array_split(values, INTERVALS)])
    return tuple(map(float, np.mean(curves, axis=0)))

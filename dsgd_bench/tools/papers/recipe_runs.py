"""The user's runs of the full-size recipes, as results that test the papers' claims."""

from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.claims.catalog import read_catalog
from dsgd_bench.analysis.claims.observations import (
    Observation,
    labels_of,
    observe_training,
    select,
)
from dsgd_bench.analysis.labels import config_settings
from dsgd_bench.api.results import Results
from dsgd_bench.config import shipped
from dsgd_bench.errors import ConfigError
from dsgd_bench.study.loader import read_study
from dsgd_bench.trace.reader import Trace

Settings = Mapping[str, Any]

MODEL_KEYS = ("problem.kind", "problem.model")
"""The settings that identify a run's recipe, regardless of its study's name."""

SET_UP_KEYS = (
    "budget.",
    "optimizer.",
    "problem.shards.",
    "problem.classes",
    "problem.side",
    "problem.width",
)
"""Prefixes of the settings that a run must share with its recipe."""

ANY_LAYOUT = {"study.ranks": 1, "study.ranks_per_worker": 1}
"""Overrides with which a recipe can be read without a machine file."""


def observe(folders: list[Path], warn: Callable[[str], None]) -> list[Observation]:
    """Return the configurations that kept a recipe's set-up, and warn of the others.

    Raises
    ------
    ConfigError
        If there is no such configuration, or a claim could not choose between two.
    TraceError
        If a folder has no results.
    """
    results, observations = Results(*folders), []
    recipes = {
        name: config_settings(read_study(shipped.studies()[name], ANY_LAYOUT).trials[0])
        for name in read_catalog().recipes
    }
    for group in (g for study in results.report.studies for g in study.groups):
        recipe = _recipe_of(group.first.trial.factors, recipes)
        finished = [run for run in group.runs if run.trial.id in results.traces]
        if not (recipe and finished):
            continue
        trace = results.traces[finished[0].trial.id]
        name = f"{group.first.trial.label} on {group.first.trial.ranks} ranks"
        if difference := next(_differences(recipe, recipes[recipe], trace), None):
            warn(f"warning: {name} is not the set-up of {recipe}: {difference}")
            continue
        trial = trace.trial
        labels = labels_of(recipe, trial)
        labels["batch"] = trial.step_batch  # of a worker, which may be a group
        observations.append(observe_training(labels, RunGroup(tuple(finished))))
    if not observations:
        raise ConfigError(
            f"{', '.join(map(str, folders))} has no finished run with the set-up of "
            f"{' or '.join(recipes)}: see docs/how-to/own-problem.md"
        )
    _check_unique(observations)
    return observations


def _recipe_of(settings: Settings, recipes: Mapping[str, Settings]) -> str | None:
    for name, wanted in recipes.items():
        if all(settings.get(key) == wanted.get(key) for key in MODEL_KEYS):
            return name
    return None


def _differences(recipe: str, wanted: Settings, trace: Trace) -> Iterator[str]:
    """Yield the ways in which a run departs from a recipe."""
    settings = config_settings(trace.trial)
    for key, value in wanted.items():
        if key.startswith(SET_UP_KEYS) and settings.get(key) != value:
            yield f"{key} is {settings.get(key)}, not {value}"
    if trace.epoch_samples != (samples := read_catalog().recipes[recipe]):
        yield f"it has {trace.epoch_samples:,} training samples, not {samples:,}"
    held = trace.provenance.get("held_out_samples")  # a bundle does not publish it
    if held not in (None, wanted_held := read_catalog().validation_sets[recipe]):
        yield f"it was evaluated on {held:,} validation samples, not {wanted_held:,}"
    if trace.trial.failures.is_active:
        yield "it has [failures]"
    if settings["measure.sample"] and not settings["measure.evaluate_every"]:
        yield "its accuracy may be that of a sample of the validation set"


def _check_unique(observations: list[Observation]) -> None:
    for paper in read_catalog().papers.values():
        for claim in paper.recipe_claims:
            for labels in (claim.of, claim.of | claim.against):
                if (count := len(select(observations, labels))) > 1:
                    raise ConfigError(
                        f"{count} configurations of {labels['algorithm']} have "
                        f"{labels['workers']:g} workers in {labels['study']}: give "
                        "--measured folders that contain only one of them"
                    )

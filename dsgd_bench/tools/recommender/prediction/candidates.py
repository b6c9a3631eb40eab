"""The algorithms and settings that a prediction compares."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cache, cached_property
from typing import Any

from dsgd_bench.algorithms import ALGORITHMS, BASELINE, OVERLAPPED_BASELINE
from dsgd_bench.algorithms.support import is_supported
from dsgd_bench.config import naming
from dsgd_bench.config.standard.benchmark_forms import FORMS
from dsgd_bench.config.study import read_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec import model_size
from dsgd_bench.spec.trial import AlgorithmSpec
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.timing.compression import codec_of
from dsgd_bench.tools.sample_factors.evidence import Evidence

CORE_ROWS = {form.kind: form.row for form in FORMS if form.row != BASELINE}
"""The core algorithm of which each kind is a form in the standard benchmark."""

CORE_ALGORITHMS = tuple(dict.fromkeys(CORE_ROWS.values()))
"""The algorithms that every answer gives a row, or a reason."""


@dataclass(frozen=True)
class AlgorithmChoice:
    """An algorithm with the settings that differ from its defaults."""

    kind: str
    settings: Mapping[str, Any] = field(default_factory=dict)

    @cached_property
    def label(self) -> str:
        """The name followed by all `settings`, which identifies the candidate."""
        return naming.label(self.spec)

    @cached_property
    def spec(self) -> AlgorithmSpec:
        """The algorithm as a trial names it."""
        settings = dict(self.settings)
        rule = ALGORITHMS[self.kind].rule_for(settings)
        return AlgorithmSpec(self.kind, settings, rule=rule)


def is_baseline(kind: str) -> bool:
    """Return whether an algorithm is AllReduce-SGD, with or without overlap."""
    return kind == OVERLAPPED_BASELINE or ALGORITHMS[kind].reference


def list_entrants(conditions: Conditions) -> list[AlgorithmChoice]:
    """Return the candidates that `conditions.settings` select, or else all algorithms.

    Raises
    ------
    ConfigError
        If a setting is invalid.
    """
    if conditions.settings:
        return _selected(conditions)
    return [
        AlgorithmChoice(kind)
        for kind in ALGORITHMS
        if not is_baseline(kind) and not ALGORITHMS[kind].control
        if ALGORITHMS[kind].balances or is_supported(ALGORITHMS[kind])
    ]


def with_evidence(
    evidence: Evidence, kind: str, ranks: int, parameters: int
) -> list[AlgorithmChoice]:
    """Return an algorithm with each of its settings that has evidence on `ranks`."""
    workers = max(1, ranks - ALGORITHMS[kind].servers({}, ranks))
    forms = [
        # A training loop cannot update a model in chunks.
        {key: value for key, value in form.settings.items() if key != "chunks"}
        for form in FORMS
        if form.kind == kind and kind in CORE_ROWS
    ]
    offered = evidence.settings_for(kind, workers, _rank_one_ratio(parameters), forms)
    return [
        each
        for each in (AlgorithmChoice(kind, settings) for settings in offered)
        # A codec that loses nothing also saves nothing.
        if codec_of(each.spec) == "none" or not evidence.is_exact(kind, each.settings)
    ]


@cache
def _rank_one_ratio(parameters: int) -> float:
    """Return the factor by which PowerSGD of rank 1 compresses a transformer."""
    shapes = model_size.transformer_shapes(parameters)
    return parameters / sum(sum(shape) for shape in shapes if len(shape) > 1)


def _selected(conditions: Conditions) -> list[AlgorithmChoice]:
    """Return the algorithms that ``--set algorithm.KEY=VALUE`` describes."""
    if not any(each.startswith("algorithm.kind") for each in conditions.settings):
        raise ConfigError(
            "the settings name no algorithm: add one, as in --set algorithm.kind=diloco"
        )
    tables = {
        "study": {"ranks": max(2, conditions.workers), "budget": {"steps": 1}},
        "problem": {"kind": "quadratic"},
        "algorithm": {"kind": OVERLAPPED_BASELINE},
    }
    selected = []
    for trial in read_study(tables, conditions.settings, name="recommend").trials:
        kind, declared = trial.algorithm.kind, ALGORITHMS[trial.algorithm.kind].settings
        if kind not in list(ALGORITHMS) or ALGORITHMS[kind].control:
            raise ConfigError(
                "only built-in algorithms that communicate can be predicted: choose "
                "one, or train it with dsgd-bench simulate sweep --add"
            )
        settings = trial.algorithm.settings
        if settings.keys() - declared.keys():
            raise ConfigError(
                "a prediction takes the format on the wire from --precision: remove "
                "algorithm.communication_dtype"
            )
        changed = {key: x for key, x in settings.items() if x != declared[key][1]}
        if not is_baseline(kind):
            selected.append(AlgorithmChoice(kind, changed))
    return selected

"""Evaluation of plug-in facts when a study is read; see `spec.plugin_facts`."""

from math import inf
from typing import Any

import msgspec

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.facts import Range, evaluate_amount
from dsgd_bench.errors import ConfigError
from dsgd_bench.plugins import loader
from dsgd_bench.slowdowns import kind_of
from dsgd_bench.spec.plugin_facts import PluginFacts
from dsgd_bench.spec.trial import AlgorithmSpec, SlowdownSpec, Trial

STRING_FACTS = (
    "waits_for",
    "traffic",
    "staleness",
    "overlapped_form_of",
    "declared_name",
    "form_of",
)
NUMERIC_FACTS = ("all_reduced", "warm_up", "summed", "weighted")
BOOLEAN_FACTS = (
    "one_sided",
    "loses_messages",
    "in_turn",
    "reference",
    "control",
    "balances",
)


def algorithm_plugins(spec: AlgorithmSpec) -> list[str]:
    """Return the pinned names of the plug-ins in an algorithm and its settings."""
    values = (spec.kind, *spec.settings.values())
    names = (value.partition(":")[0] for value in values if isinstance(value, str))
    return [name for name in names if loader.is_pinned(name)]


def find_sibling(kind: str, name: str) -> str:
    """Return the algorithm that the facts of `kind` call `name`; "" if there is none.

    A plug-in that was copied from a built-in algorithm does not inherit its forms,
    which would not have the user's changes.
    """
    if not (name and loader.is_pinned(kind)):
        return name
    return "" if name in list(ALGORITHMS) else f"{name}@{kind.partition('@')[2]}"


def has_graph_file(spec: AlgorithmSpec) -> bool:
    """Return whether a setting of the algorithm names a graph in a file."""
    return any(str(value).startswith("file:") for value in spec.settings.values())


def evaluate_plugin_facts(trial: Trial) -> PluginFacts | None:
    """Run the trial's plug-ins and return their facts; None if it needs none.

    Raises
    ------
    ConfigError
        If a fact raises an exception or has an impossible value.
    """
    tables = {}
    try:
        if algorithm_plugins(trial.algorithm) or has_graph_file(trial.algorithm):
            name = trial.algorithm.kind
            tables["algorithm"] = _algorithm_table(trial)
            msgspec.convert(tables, PluginFacts)
        if loader.is_pinned(trial.slowdown.kind):
            name = trial.slowdown.kind
            tables["slowdown"] = _slowdown_table(trial.slowdown)
        return msgspec.convert(tables, PluginFacts) if tables else None
    except ConfigError:
        raise
    except Exception as error:  # user code may raise anything
        raise ConfigError(
            f"the facts of {loader.reference_to(name)} cannot be evaluated "
            f"({loader.describe_exception(error)}): fix them or remove them"
        ) from error


def _algorithm_table(trial: Trial) -> dict[str, Any]:
    algorithm, settings = ALGORITHMS[trial.algorithm.kind], trial.algorithm.settings
    setup = algorithm.setup(settings, trial.ranks)
    table: dict[str, Any] = {
        "default_settings": sorted(
            key
            for key, (_, default) in algorithm.settings.items()
            if key in settings and settings[key] == default
        ),
        "servers": setup.servers,
        "has_bound": algorithm.bound is not None,
        "traits": sorted(algorithm.traits),
        "claims": sorted(algorithm.claims),
        "staleness_limits": _interval(algorithm.stale(setup)),
    }
    table |= {key: getattr(algorithm, key) for key in STRING_FACTS}
    table["form_of"] = find_sibling(trial.algorithm.kind, algorithm.form_of)
    if algorithm.declared_name in list(ALGORITHMS):  # as in a copy of a built-in one
        table["declared_name"] += "@" + algorithm.name.partition("@")[2]
    table |= {key: bool(getattr(algorithm, key)) for key in BOOLEAN_FACTS}
    table |= {
        key: float(evaluate_amount(getattr(algorithm, key), setup))
        for key in NUMERIC_FACTS
    }
    if algorithm.models_sent is not None:
        table["models_sent"] = _interval(algorithm.models(setup))
    if other := algorithm.other_traffic:
        table["other_traffic"] = float(other.models), other.why
    if paper := algorithm.paper_times:
        points = [(float(factor), float(s)) for factor, s in paper.seconds.items()]
        table["paper_times"] = paper.name, points
    return table


def _interval(limits: Range) -> tuple[float, float | None]:
    low, high = limits
    return float(low), None if high == inf else float(high)


def _slowdown_table(spec: SlowdownSpec) -> dict[str, Any]:
    kind = kind_of(spec)
    constant = kind.constant
    return {
        "slows": bool(kind.slows),
        "random": bool(kind.random),
        "constant": None if constant is None else float(constant),
        "named": [int(rank) for rank in kind.named],
        "amount": str(kind.amount),
        "words": str(kind.words),
    }

"""The settings of one trial as the text of a study file, to be read by people."""

import json
from collections.abc import Mapping
from typing import Any

from dsgd_bench.spec.input_file import INPUT_KEYS
from dsgd_bench.spec.network import NetworkSpec
from dsgd_bench.spec.trial import AlgorithmSpec, BudgetSpec, ProblemSpec, Trial

UNWRITTEN = ("algorithm.rule", "repeat", "links", *INPUT_KEYS)
"""What no study file has: it follows from it, or from the machine."""
OF_STUDY = ("ranks", "seed", "budget")
"""Settings that a study file has in its table ``study``."""


def text(settings: Mapping[str, Any]) -> str:
    """Return a study file of one trial, without what is a default anyway.

    Parameters
    ----------
    settings : mapping
        Values by the names that `Trial.flat` gives them.
    """
    tables: dict[str, list[str]] = {"study": []}
    usual = _defaults(simulated="network.name" in settings)
    if settings["slowdown.kind"] != usual["slowdown.kind"]:
        usual.pop("slowdown.factor")  # which a slowdown has to name
    for name, value in settings.items():
        if value is None or name in UNWRITTEN or usual.get(name, ...) == value:
            continue
        table, _, key = name.partition(".")
        if table in OF_STUDY:
            table, key = "study", name
        tables.setdefault(table, []).append(f"{key} = {_value(value)}")
    return "\n\n".join(
        "\n".join([f"[{table}]", *lines]) for table, lines in tables.items()
    )


def _defaults(*, simulated: bool) -> dict[str, Any]:
    """Return the settings that a trial has unless a study says otherwise."""
    nothing = Trial(
        ranks=1,
        algorithm=AlgorithmSpec(""),
        problem=ProblemSpec(""),
        budget=BudgetSpec(),
        network=NetworkSpec() if simulated else None,
    )
    written = ("ranks", "network.name")  # without a [network] it would be measured
    return {k: v for k, v in nothing.flat().items() if k not in written}


def _value(value: Any) -> str:
    """Return a value as TOML; all that a trial holds but floats is as in JSON."""
    if isinstance(value, tuple):
        return f"[{', '.join(map(_value, value))}]"
    if isinstance(value, float):
        return repr(value)
    return json.dumps(value, ensure_ascii=False)

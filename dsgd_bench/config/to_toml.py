"""Formatting of one trial's settings as a human-readable TOML study file."""

import json
from collections.abc import Mapping
from typing import Any

from dsgd_bench.spec.input_file import INPUT_KEYS
from dsgd_bench.spec.network import NetworkSpec
from dsgd_bench.spec.trial import AlgorithmSpec, BudgetSpec, ProblemSpec, Trial

UNWRITTEN = ("algorithm.rule", "repeat", "links", *INPUT_KEYS)
"""Settings that are derived from the study or the machine and are never written."""
OF_STUDY = ("ranks", "seed", "budget")
"""Settings that belong in the ``study`` table."""


def text(settings: Mapping[str, Any]) -> str:
    """Return the text of a study file for one trial, omitting default values.

    Parameters
    ----------
    settings : mapping
        The trial's values, keyed by dotted names as in `Trial.flat`.
    """
    tables: dict[str, list[str]] = {"study": []}
    usual = _defaults(simulated="network.name" in settings)
    if settings["slowdown.kind"] != usual["slowdown.kind"]:
        usual.pop("slowdown.factor")  # a slowdown must state its factor explicitly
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
    """Return the default settings of a trial, by dotted name."""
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
    """Format a value as TOML, which matches JSON for all trial values except floats."""
    if isinstance(value, tuple):
        return f"[{', '.join(map(_value, value))}]"
    if isinstance(value, float):
        return repr(value)
    return json.dumps(value, ensure_ascii=False)

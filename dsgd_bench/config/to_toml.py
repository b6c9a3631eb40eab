"""Formatting of one trial's settings as a human-readable TOML study file."""

import json
import re
from collections.abc import Mapping
from typing import Any

from dsgd_bench.config import problem_rule
from dsgd_bench.spec.input_file import INPUT_KEYS
from dsgd_bench.spec.network import NetworkSpec
from dsgd_bench.spec.trial import (
    TARGET_KEYS,
    AlgorithmSpec,
    BudgetSpec,
    ProblemSpec,
    Trial,
)

DERIVED_SETTINGS = (
    "algorithm.rule",
    *problem_rule.KEYS,
    "repeat",
    "links",
    "placement",
    *INPUT_KEYS,
)
"""Settings that are derived from the study or the machine and are never written."""
STUDY_TABLE_SETTINGS = ("ranks", "ranks_per_worker", "seed", "budget")
"""Settings that belong in the ``study`` table."""


def format_study(settings: Mapping[str, Any]) -> str:
    """Return the text of a study file for one trial, omitting default values.

    Parameters
    ----------
    settings : mapping
        The trial's values, keyed by dotted names as in `Trial.flat`.
    """
    default_trial = Trial(
        ranks=1,
        algorithm=AlgorithmSpec(""),
        problem=ProblemSpec(""),
        budget=BudgetSpec(),
        network=NetworkSpec() if "network.name" in settings else None,
    )
    # Without a [network] table, a simulated study would be measured.
    always_written = ("ranks", "network.name")
    defaults = {
        k: v for k, v in default_trial.flat().items() if k not in always_written
    }
    if settings["slowdown.kind"] != defaults["slowdown.kind"]:
        defaults.pop("slowdown.factor")  # a slowdown must state its factor explicitly
    # For these keys, a study has other defaults than a trial: see `config.defaults`.
    if settings["compute.mode"] != "measured":
        defaults.pop("compute.update")
    if any(settings.get(f"measure.target.{key}") is not None for key in TARGET_KEYS):
        defaults.pop("measure.average_window")

    tables: dict[str, list[str]] = {"study": []}
    for name, value in settings.items():
        if (
            value is None
            or name in DERIVED_SETTINGS
            or defaults.get(name, ...) == value
        ):
            continue
        table, _, key = name.partition(".")
        if table == "env":  # belongs in the machine file
            tables["study"].append(f"# {name} = {format_value(value)}")
            continue
        if table in STUDY_TABLE_SETTINGS:
            table, key = "study", name
        tables.setdefault(table, []).append(f"{key} = {format_value(value)}")
    return "\n\n".join(
        "\n".join([f"[{table}]", *lines]) for table, lines in tables.items()
    )


def format_value(value: Any) -> str:
    """Format a value as TOML, which matches JSON for all trial values except floats."""
    if isinstance(value, dict):
        pairs = [
            f"{format_key(k)} = {format_value(v)}"
            for k, v in value.items()
            if v is not None
        ]
        return f"{{ {', '.join(pairs)} }}" if pairs else "{}"
    if isinstance(value, tuple | list):
        return f"[{', '.join(map(format_value, value))}]"
    if isinstance(value, float):
        return repr(value)
    return json.dumps(value, ensure_ascii=False)


def format_tables(tables: Mapping[str, Any]) -> str:
    """Return TOML with a section per table; tables within a section are inline.

    The keys of `tables` are written as they are, so they may be dotted.
    """
    sections = []
    for name, value in tables.items():
        header = f"[[{name}]]" if isinstance(value, list) else f"[{name}]"
        for table in value if isinstance(value, list) else [value]:
            lines = [
                f"{format_key(key)} = {format_value(item)}"
                for key, item in table.items()
            ]
            sections.append("\n".join([header, *lines]) + "\n")
    return "\n".join(sections)


def format_key(key: str) -> str:
    """Return a key for TOML, in quotes if it needs them."""
    return key if re.fullmatch(r"[A-Za-z0-9_-]+", key) else format_value(key)

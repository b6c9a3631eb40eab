"""Schema of study files: the keys of every table, with their types and defaults.

The study reader looks up the settings of algorithms and problems through this module.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec import Struct

from dsgd_bench import algorithms, graphs, problems
from dsgd_bench.plugins.registry import Offers
from dsgd_bench.spec.network import PRESETS, NetworkSpec
from dsgd_bench.spec.ranges import (
    AnyNumber,
    FirstSeed,
    GraphName,
    Index,
    Ranks,
    Repeats,
    Seed,
    Share,
)
from dsgd_bench.spec.strict import (
    REQUIRED,
    Keys,
    is_struct,
    keys_of,
    one_of,
    one_of_or_own,
)
from dsgd_bench.spec.trial import (
    BudgetSpec,
    ComputeSpec,
    MeasureSpec,
    OptimizerSpec,
    ProblemSpec,
    SlowdownSpec,
)


class Target(Struct, frozen=True, forbid_unknown_fields=True):
    """The ``measure.target`` table of a study file."""

    loss: AnyNumber | None = None
    accuracy: Share | None = None


STUDY: Keys = {
    "ranks": (Any, REQUIRED),
    "budget": (Any, REQUIRED),
    "repeats": (Repeats, 1),
    "seed": (FirstSeed, 0),
    "zip": (tuple[tuple[str, ...], ...], ()),
}
"""Keys of [study]. ``ranks`` and ``budget`` can be swept and are read per trial."""

PLAIN: dict[str, type[Struct]] = {
    "optimizer": OptimizerSpec,
    "compute": ComputeSpec,
    "slowdown": SlowdownSpec,
}
"""Tables that map directly to a struct."""

SECTIONS = ("study", "problem", "algorithm", *PLAIN, "measure")
"""Tables that describe every trial."""

KINDS: Mapping[str, Offers[Any]] = {
    "problem": problems.PROBLEMS,
    "algorithm": algorithms.ALGORITHMS,
}
"""Tables whose ``kind`` determines their other keys, with the registry of kinds."""

NETWORK = "network"
"""Name of the table that is present only in simulated studies."""

GRAPH = {
    needless: one_of_or_own(graphs.GRAPHS, arguments=True, empty=needless)
    for needless in (False, True)
}
"""Type of a graph setting, keyed by whether the setting may be empty."""


def settings(section: str, kind: str) -> Keys:
    """Return the settings of a kind of ``algorithm`` or ``problem``."""
    if section == "problem":
        return problems.settings(kind)
    return {
        key: (GRAPH[default == ""], default) if type_ == GraphName else (type_, default)
        for key, (type_, default) in algorithms.ALGORITHMS[kind].settings.items()
    }


def keys(section: str, kinds: Iterable[Any]) -> Keys:
    """Return the keys of one table of a trial.

    Parameters
    ----------
    section : str
        One of `SECTIONS`, or `NETWORK`.
    kinds : iterable
        Kinds of algorithm or problem whose settings are added as keys. Unknown kinds
        are ignored, as is this argument for other tables. A setting whose type differs
        between the kinds accepts any type.
    """
    if section in PLAIN:
        return keys_of(PLAIN[section])
    if section == NETWORK:
        return {"preset": (one_of(["", *PRESETS]), ""), **keys_of(NetworkSpec)}
    if section == "study":
        return {"ranks": (Ranks, REQUIRED), "budget": (BudgetSpec, REQUIRED)}
    if section == "measure":
        own = keys_of(MeasureSpec)
        del own["target_loss"], own["target_accuracy"]
        return {"target": (Target, Target()), **own}
    known = KINDS[section]
    found: Keys = {"kind": (one_of_or_own(known), REQUIRED)}
    if section == "problem":
        own = keys_of(ProblemSpec)
        found |= {key: own[key] for key in ("batch", "dtype", "shards")}
    else:
        found["optimizer"] = (dict[str, Any], {})
    for kind in kinds:
        more = settings(section, str(kind)) if str(kind) in known else {}
        for key, (type_, default) in more.items():
            same = found.get(key, (type_,))[0] == type_
            found[key] = (type_ if same else Any, default)
    return found


def known() -> Keys:
    """Return the type and default of every trial key, by dotted name."""
    found: Keys = {"repeat": (Index, 0), "seed": (Seed, 0)}

    def add(table: Keys, prefix: str) -> None:
        for key, (type_, default) in table.items():
            if is_struct(type_):
                add(keys_of(type_), f"{prefix}{key}.")
            else:
                found[prefix + key] = (type_, default)

    for section in (*SECTIONS, NETWORK):
        kinds = KINDS.get(section, ())
        add(keys(section, kinds), "" if section == "study" else f"{section}.")
    del found["algorithm.optimizer"], found["network.preset"]
    return found


def home(key: str) -> str:
    """Return the full dotted name of a misplaced key; empty unless it is unique."""
    full = [f"study.{name}" if "." not in name else name for name in known()]
    full += ["study.repeats", "study.zip", "study.budget"]
    names = [name for name in full if name.split(".")[-1] == key]
    return names[0] if len(names) == 1 else ""

"""Schema of study files: the keys of every table, with their types and defaults.

The study reader looks up the settings of algorithms and problems through this module.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Literal

from msgspec import Struct

from dsgd_bench import algorithms, graphs, problems
from dsgd_bench.config import torch_optimizers
from dsgd_bench.plugins.registry import Registry
from dsgd_bench.spec import communication, own_batch
from dsgd_bench.spec.failures import FailuresSpec
from dsgd_bench.spec.network import PRESETS, NetworkSpec
from dsgd_bench.spec.ranges import (
    FiniteFloat,
    FirstSeed,
    Fraction,
    GraphName,
    NonNegativeInt,
    PositiveInt,
    RankCount,
    RepeatCount,
    Seed,
)
from dsgd_bench.spec.schema import (
    REQUIRED,
    Keys,
    is_list,
    is_struct,
    keys_of,
    one_of,
    one_of_or_plugin,
)
from dsgd_bench.spec.trial import (
    TARGET_KEYS,
    BudgetSpec,
    ComputeSpec,
    MeasureSpec,
    OptimizerSpec,
    ProblemSpec,
    SlowdownSpec,
)


class TargetTable(Struct, frozen=True, forbid_unknown_fields=True):
    """The ``measure.target`` table of a study file.

    Attributes
    ----------
    loss : float or None
        Training loss that a model must reach.
    accuracy : float or None
        Held-out accuracy that a model must reach.
    validation_loss : float or None
        Loss on the validation or held-out set, without regularization, that a model
        must reach.
    metric : float or None
        Value of a workload's validation metric that a model must reach, from below if
        higher is better and from above otherwise.
    """

    loss: FiniteFloat | None = None
    accuracy: Fraction | None = None
    validation_loss: FiniteFloat | None = None
    metric: FiniteFloat | None = None


STUDY_TABLE_KEYS: Keys = {
    "ranks": (Any, None),
    "nodes": (Any, None),
    "ranks_per_worker": (Any, 1),
    "reference_ranks": (Any, None),
    "budget": (Any, REQUIRED),
    "repeats": (RepeatCount, 1),
    "seed": (FirstSeed, 0),
    "zip": (tuple[tuple[str, ...], ...], ()),
    "load_all_sizes": (bool | None, None),
    "timing_only": (bool, False),
}
"""Keys of [study]."""

PER_TRIAL_KEYS: Keys = {
    "ranks": (RankCount, REQUIRED),
    "nodes": (RankCount | None, None),  # converted to ranks by `config.nodes`
    "ranks_per_worker": (Any, 1),  # validated by `config.groups`
    "reference_ranks": (RankCount | Literal["largest"] | None, None),
    "budget": (BudgetSpec, REQUIRED),
}
"""Keys of [study] that can be swept, and are therefore read per trial."""

KEY_DESCRIPTIONS = {
    "study.ranks": "Number of MPI ranks, including parameter servers, or "
    '`"all"` for all ranks of the job. Required unless `nodes` is set.',
    "study.nodes": "Number of nodes, instead of `ranks`. The ranks per node are those "
    "of the job, the machine file or the simulated network.",
    "study.ranks_per_worker": "Number of consecutive ranks that average their "
    'gradients and act as one worker, or `"node"` for all ranks of a node.',
    "study.reference_ranks": "Number of ranks for which `optimizer.lr` and the budget "
    "are given. Fewer ranks get a proportionally lower rate, unless "
    "`optimizer.reference_batch` is set. More ranks get proportionally more epochs, "
    'samples or tokens. `"largest"` stands for the largest size.',
    "study.load_all_sizes": "Whether `[large_messages]` runs at every size, and "
    "probes choose the forms for large messages. By default, that holds if the sizes "
    "have several numbers of nodes, which a simulation must give as `nodes`.",
    "study.timing_only": "Whether a few steps of each form are timed, and nothing is "
    "trained to a target, as with `--timing-only`.",
    "study.budget": "Limits on a trial's length, of which at least one is required. "
    "The trial ends at the first limit reached. An override replaces the whole budget "
    "of a shipped study, and only the named limits of your own.",
    "study.repeats": "Number of runs of each configuration, each with its own seed.",
    "study.seed": "Seed of the first repeat; repeat r uses `seed` + r.",
    "study.zip": "Groups of swept keys that vary together instead of forming a "
    "product.",
    "algorithm.kind": "The distributed SGD algorithm.",
    "algorithm.optimizer": "Keys of [optimizer] to override for this algorithm.",
    "algorithm.problem.batch": "Batch of this algorithm, which is still compared with "
    "the others. An emulated gradient time grows with the batch.",
    "algorithm.compute.accumulation": "Accumulation of this algorithm, which is still "
    "compared with the others.",
    "algorithm.communication_dtype": "Number format on the wire; the default sends "
    "vectors unrounded. `network.wire_bytes` is the size before rounding.",
    "measure.target": "The model quality for the time to target; set one of its keys.",
    "network.preset": "Network whose values are the defaults of the other keys.",
}
"""Meaning of the keys that are not fields of a struct, for the reference manual."""

STRUCT_SECTIONS: dict[str, type[Struct]] = {
    "optimizer": OptimizerSpec,
    "compute": ComputeSpec,
    "slowdown": SlowdownSpec,
    "failures": FailuresSpec,
}
"""Tables that map directly to a struct."""

SECTIONS = ("study", "problem", "algorithm", *STRUCT_SECTIONS, "measure")
"""Tables that describe every trial."""

SECTION_REGISTRIES: Mapping[str, Registry[Any]] = {
    "problem": problems.PROBLEMS,
    "algorithm": algorithms.ALGORITHMS,
}
"""Tables whose ``kind`` determines their other keys, with the registry of kinds."""

NETWORK = "network"
"""Name of the table that is present only in simulated studies."""

GRAPH_TYPES = {
    allow_empty: one_of_or_plugin(graphs.GRAPHS, arguments=True, empty=allow_empty)
    for allow_empty in (False, True)
}
"""Type of a graph setting, keyed by whether the setting may be empty."""


def kind_settings(
    section: str, kind: str, table: Mapping[str, Any] | None = None
) -> Keys:
    """Return the settings of a kind of ``algorithm`` or ``problem``."""
    if section == "problem":
        return problems.settings(kind, table)
    return {
        key: (GRAPH_TYPES[default == ""], default)
        if type_ == GraphName
        else (type_, default)
        for key, (type_, default) in algorithms.ALGORITHMS[kind].settings.items()
    }


def section_keys(
    section: str, kinds: Iterable[Any], table: Mapping[str, Any] | None = None
) -> Keys:
    """Return the keys of one table of a trial.

    Parameters
    ----------
    section : str
        One of `SECTIONS`, or `NETWORK`.
    kinds : iterable
        Kinds of algorithm or problem whose settings are added as keys. Unknown kinds
        are ignored, as is this argument for other tables. A setting whose type differs
        between the kinds accepts any type.
    table : mapping, optional
        The study's table, which may name a PyTorch workload or module whose arguments
        are keys too.
    """
    if section in STRUCT_SECTIONS:
        return keys_of(STRUCT_SECTIONS[section])
    if section == NETWORK:
        return {"preset": (one_of(["", *PRESETS]), ""), **keys_of(NetworkSpec)}
    if section == "study":
        return dict(PER_TRIAL_KEYS)
    if section == "measure":
        fields = keys_of(MeasureSpec)
        for name in TARGET_KEYS:
            del fields[f"target_{name}"]
        return {"target": (TargetTable, TargetTable()), **fields}
    registry = SECTION_REGISTRIES[section]
    schema: Keys = {"kind": (one_of_or_plugin(registry), REQUIRED)}
    if section == "problem":
        fields = keys_of(ProblemSpec)
        common = ("batch", "dtype", "shards", "tokens_per_sample")
        schema |= {key: fields[key] for key in common}
    else:
        schema["optimizer"] = (dict[str, Any], {})
    for kind in map(str, kinds):
        kind_keys = kind_settings(section, kind, table) if kind in registry else {}
        for key, (type_, default) in kind_keys.items():
            same_type = schema.get(key, (type_,))[0] == type_
            schema[key] = (type_ if same_type else Any, default)
    if section == "algorithm":  # unless a plug-in has a setting of that name
        wire = communication.CommunicationDtype, communication.FULL_PRECISION
        schema.setdefault(communication.KEY, wire)
        schema[own_batch.BATCH] = (PositiveInt | None, None)
        micro_batches = keys_of(ComputeSpec)["accumulation"][0]
        schema[own_batch.ACCUMULATION] = (micro_batches | None, None)
    return schema


def takes_list(path: tuple[str, ...], table: Mapping[str, Any]) -> bool:
    """Return whether the key at `path` has a list type."""
    if torch_optimizers.is_option(".".join(path)):
        return path[-1] in torch_optimizers.LIST_OPTIONS
    section = table[path[0]]
    sections = (*SECTIONS, NETWORK)
    if path[0] not in sections or not isinstance(section, dict):
        return False
    kind = section.get("kind")
    kinds = kind if isinstance(kind, list) else [kind]
    keys = section_keys(path[0], kinds, section)
    for key in path[1:-1]:
        if key not in keys or not is_struct(keys[key][0]):
            return False
        keys = keys_of(keys[key][0])
    return path[-1] in keys and is_list(keys[path[-1]][0])


def all_keys(*, with_settings: bool = True) -> Keys:
    """Return the type and default of every trial key, by dotted name.

    `with_settings` includes those of all algorithms and problems, which imports them.
    """
    schema: Keys = {"repeat": (NonNegativeInt, 0), "seed": (Seed, 0)}

    def add(table: Keys, prefix: str) -> None:
        for key, (type_, default) in table.items():
            if is_struct(type_):
                add(keys_of(type_), f"{prefix}{key}.")
            else:
                schema[prefix + key] = (type_, default)

    for section in (*SECTIONS, NETWORK):
        kinds = SECTION_REGISTRIES.get(section, ()) if with_settings else ()
        add(section_keys(section, kinds), "" if section == "study" else f"{section}.")
    del schema["algorithm.optimizer"], schema["network.preset"]
    del schema["reference_ranks"]
    return schema


def locate_key(key: str) -> str:
    """Return the full dotted name of a misplaced key; empty unless it is unique."""
    full = [
        f"study.{name}" if "." not in name or name.startswith("budget.") else name
        for name in all_keys()
    ]
    full += ["study.repeats", "study.zip", "study.budget", "study.reference_ranks"]
    for name in own_batch.REPLACED_KEYS:  # the key for all algorithms is the usual one
        full.remove(f"algorithm.{name}")
    names = [name for name in full if name.split(".")[-1] == key]
    return names[0] if len(names) == 1 else ""

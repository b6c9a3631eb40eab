"""Display names of algorithms: the spelling of their papers, for sentences and figures.

Files for programs keep the labels of `ConfigSummary.algorithm`.
"""

import re
from collections.abc import Sequence
from dataclasses import replace

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import ConfigSummary, split_by_condition
from dsgd_bench.config.standard.benchmark_forms import ROW_NAMES

SHORT_NAMES = ROW_NAMES | {
    "allreduce-balanced": "balanced all-reduce",
    "allreduce-bucketed": "bucketed all-reduce",
    "allreduce-compressed": "compressed all-reduce",
    "diloco": "DiLoCo",
    "independent": "no communication",
    "ssp": "SSP",
}
"""The names that differ from the beginning of the algorithm's summary."""


def name_kind(kind: str) -> str:
    """Return "AD-PSGD" or "wait-free AD-PSGD"; a plug-in keeps its name."""
    if kind in SHORT_NAMES:
        return SHORT_NAMES[kind]
    if kind not in list(ALGORITHMS):  # a lookup could load a plug-in
        return kind
    title = ALGORITHMS[kind].summary.partition(":")[0]
    name, _, variant = title.removesuffix(" (our extension)").partition(", ")
    return f"{variant} {name}".strip()


def name_label(label: str) -> str:
    """Return "AD-PSGD (ring, lr 0.1)" for the label "adpsgd, ring, lr 0.1"."""
    kind, _, settings = label.partition(", ")
    name = name_kind(kind)
    if name == kind:
        return label
    return f"{name} ({settings})" if settings else name


def name_algorithms(configs: Sequence[ConfigSummary]) -> dict[str, str]:
    """Return the display name for each `ConfigSummary.algorithm` of one study.

    The names are unique within each condition. They include the learning rate
    and the warm-up only where these distinguish two rows. An algorithm whose
    settings follow the node count therefore has one name at all sizes.
    """
    by_kind: dict[str, list[ConfigSummary]] = {}
    for config in configs:
        by_kind.setdefault(config.group.first.trial.algorithm, []).append(config)
    names = {}
    for members in by_kind.values():
        for label, short_label in _shorten_labels(members).items():
            names[label] = name_label(short_label)
    return names


def without_hashes(names: dict[str, str]) -> dict[str, str]:
    """Return the names without the hashes of plug-ins, unless two would be equal."""
    short = {label: re.sub(r"@[0-9a-f]+", "", name) for label, name in names.items()}
    return short if len(set(short.values())) == len(set(names.values())) else names


def with_display_names(configs: Sequence[ConfigSummary]) -> list[ConfigSummary]:
    """Return the configurations of one study, labelled by `name_algorithms`."""
    names = without_hashes(name_algorithms(configs))
    return [replace(config, algorithm=names[config.algorithm]) for config in configs]


def _shorten_labels(configs: Sequence[ConfigSummary]) -> dict[str, str]:
    """Return a shorter label for each label of one kind of algorithm."""
    variants: dict[tuple[str, ...], list[ConfigSummary]] = {}
    for config in configs:
        variants.setdefault(_describe_variant(config), []).append(config)

    sizes = {config.group.first.trial.ranks for config in configs}
    sized_variants = {
        (config.group.first.trial.ranks, _describe_variant(config))
        for config in configs
    }
    if len(sized_variants) == len(sizes) and _is_one_row(configs):
        shared = []
        for part in _describe_variant(configs[0]):
            is_shared = all(part in variant for variant in variants)
            if is_shared and not part.startswith("warmup "):
                shared.append(part)
        variants = {tuple(shared): list(configs)}

    short_labels = {}
    for variant, members in variants.items():
        is_unique = _is_one_row(members)
        for config in members:
            label = config.algorithm
            short_labels[label] = ", ".join(variant) if is_unique else label
    return short_labels


def _describe_variant(config: ConfigSummary) -> tuple[str, ...]:
    """Return the parts of a label that name the method: kind, settings and groups."""
    trial = config.group.first.trial
    groups = labels.format_settings(trial.factors, [labels.GROUP_KEY])
    own_parts = {*trial.label.split(", "), groups}
    kind, *parts = config.algorithm.split(", ")
    return (kind, *(part for part in parts if part in own_parts))


def _is_one_row(configs: Sequence[ConfigSummary]) -> bool:
    """Return whether no two of the configurations compete under one condition."""
    return len(split_by_condition(configs)) == len(configs)

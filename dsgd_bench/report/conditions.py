"""Short descriptions of sets of a study's conditions, for sentences that cover many."""

import re
from collections.abc import Iterable, Sequence

from dsgd_bench.analysis.comparison import ConfigSummary, split_by_condition
from dsgd_bench.analysis.display_names import (
    NO_SLOWDOWN,
    name_slowdown,
    name_slowdowns,
)
from dsgd_bench.analysis.job_size import JobSize
from dsgd_bench.analysis.labels import PARAMETERS_KEY, format_settings
from dsgd_bench.io.phrases import join_names, pluralize
from dsgd_bench.spec.model_size import format_count

MAX_LISTED = 4
"""Number of conditions that are named; the rest are counted."""

Condition = tuple[str, str]
"""The labels of a case and of a slowdown."""


def describe_conditions(
    some: Iterable[ConfigSummary], study: Sequence[ConfigSummary]
) -> str:
    """Name the conditions of `some` of a study's configurations: "2 and 4 nodes".

    A slowdown stands for all its cases, and a case for all its slowdowns.
    """
    cases = _case_labels(study)
    slowdowns = label_slowdowns(study)
    chosen = dict.fromkeys(_condition(config, cases, slowdowns) for config in some)
    others = {_condition(config, cases, slowdowns) for config in study}.difference(
        chosen
    )
    if not others:
        return "all conditions"
    whole_cases = {case for case, _ in chosen} - {case for case, _ in others}
    whole_slowdowns = {each for _, each in chosen} - {each for _, each in others}
    if all(case in whole_cases for case, _ in chosen):
        whole_slowdowns = set()
    by_slowdown: dict[str, dict[str, None]] = {}
    for case, slowdown in chosen:
        if slowdown in whole_slowdowns:
            by_slowdown[slowdown] = {"": None}
        else:
            key = "" if case in whole_cases else slowdown
            by_slowdown.setdefault(key, {})[case] = None
    names = [
        ", ".join(filter(None, (case, slowdown)))
        for slowdown, members in by_slowdown.items()
        for case in _merge_node_counts(list(members))
    ]
    if len(names) > MAX_LISTED:
        names[MAX_LISTED - 1 :] = [f"and {len(names) - MAX_LISTED + 1} more"]
    return "; ".join(names)


def describe_configs(
    some: Sequence[ConfigSummary], study: Sequence[ConfigSummary]
) -> str:
    """Name `some` of a study's configurations: "adpsgd and sgp (2 and 4 nodes)".

    Conditions under which every algorithm but the control is among them are named once.
    """
    if len(split_by_condition(study)) == 1:
        return "; ".join(config.name for config in some)
    chosen = set(map(id, some))
    members: dict[str, list[ConfigSummary]] = {}
    for configs in split_by_condition(study).values():
        ranked = [config for config in configs if not config.is_control]
        is_whole = len(ranked) > 1 and chosen.issuperset(map(id, ranked))
        for config in (config for config in configs if id(config) in chosen):
            name = "every algorithm" if is_whole else config.name
            members.setdefault(name, []).append(config)
    names: dict[str, list[str]] = {}
    for name, configs in members.items():
        names.setdefault(describe_conditions(configs, study), []).append(name)
    return "; ".join(f"{' and '.join(each)} ({where})" for where, each in names.items())


def name_config(config: ConfigSummary) -> str:
    """Return a configuration's case, row and slowdown, by their display names."""
    parts = [_name_case(config), config.name]
    if config.trial.slowdown != "none":
        parts.append(label_slowdowns([config])[config.trial.slowdown])
    return ", ".join(part for part in parts if part)


def name_condition(config: ConfigSummary) -> str:
    """Return a configuration's case and slowdown, by their display names."""
    return ", ".join(filter(None, (_name_case(config), name_slowdown(config.trial))))


def label_slowdowns(configs: Sequence[ConfigSummary]) -> dict[str, str]:
    """Return the name of each slowdown; a benchmark has put its own in the labels."""
    names = {config.trial.slowdown: config.trial.slowdown for config in configs}
    names["none"] = NO_SLOWDOWN
    return names | name_slowdowns([x.trial for x in configs if x.display_name])


def count_config_nodes(configs: Iterable[ConfigSummary]) -> int:
    """Return the largest number of nodes of the configurations; 0 if it is unknown."""
    return max(config.group.nodes for config in configs)


def format_nodes(count: int) -> str:
    """Return "1 node" or "4 nodes"."""
    return pluralize(count, "node")


def format_ranks(count: int | str) -> str:
    """Return "1 rank" or "4 ranks"."""
    return f"{count} rank{'s' * (str(count) != '1')}"


def _merge_node_counts(cases: Sequence[str]) -> Sequence[str]:
    """Return "1, 2 and 4 nodes" for cases that are only numbers of nodes."""
    if len(cases) < 2 or not all(re.fullmatch(r"\d+ nodes?", case) for case in cases):
        return cases
    return [f"{join_names([case.split()[0] for case in cases])} nodes"]


def _condition(
    config: ConfigSummary, cases: dict[str, str], slowdowns: dict[str, str]
) -> Condition:
    return cases[config.case], slowdowns[config.trial.slowdown]


def _name_case(config: ConfigSummary) -> str:
    """Return the label of a configuration's case, with an emulated size in words."""
    factors = config.trial.factors
    if not factors.get(PARAMETERS_KEY):
        return config.case
    name = f"large messages of {format_count(factors[PARAMETERS_KEY])} parameters"
    return config.case.replace(format_settings(factors, [PARAMETERS_KEY]), name)


def _case_labels(study: Sequence[ConfigSummary]) -> dict[str, str]:
    """Return the label of each case, with nodes for ranks if that is unambiguous."""
    members: dict[str, list[ConfigSummary]] = {}
    for config in study:
        members.setdefault(config.case, []).append(config)
    labels = {}
    for case, configs in members.items():
        ranks = f"{configs[0].group.first.trial.ranks} ranks"
        count = count_config_nodes(configs)
        nodes = format_nodes(count) if count else ranks
        parts = (
            nodes if part == ranks else part
            for part in _name_case(configs[0]).split(", ")
        )
        labels[case] = ", ".join(parts)
    is_unique = len(set(labels.values())) == len(labels)
    return labels if is_unique else {case: case for case in labels}


def find_size_unit(sizes: Sequence[JobSize]) -> str:
    """Return "node" or "rank", whichever tells the sizes apart; empty if neither."""
    nodes, ranks = ({size[axis] for size in sizes} for axis in (0, 1))
    if len(nodes) == len(sizes) and 0 not in nodes and nodes != {1}:
        return "node"
    return "rank" if len(ranks) == len(sizes) else ""


def name_size(size: JobSize, sizes: Sequence[JobSize]) -> str:
    """Return "4 nodes", or "4 ranks" if the nodes do not tell the sizes apart."""
    if find_size_unit(sizes) == "node":
        return format_nodes(size.nodes)
    ranks = format_ranks(size.ranks)
    is_shared = sum(each.ranks == size.ranks for each in sizes) > 1
    return f"{ranks}, {format_nodes(size.nodes)}" if is_shared else ranks

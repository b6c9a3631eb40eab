"""Assignment of simulated networks to the trials of a study."""

import math
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from msgspec import structs

from dsgd_bench.config import from_dict, groups, nodes
from dsgd_bench.config.cells import form_choice, problem_parts, regrouping, searches
from dsgd_bench.config.standard import benchmark_targets
from dsgd_bench.config.study import read_study
from dsgd_bench.config.validation import link_rates
from dsgd_bench.config.validation.checks import check_trial
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import user_text
from dsgd_bench.spec.network import (
    DEFAULT_PRESET,
    PRESETS,
    LinkSpec,
    NetworkSpec,
    OperationSpec,
)
from dsgd_bench.spec.ranges import Seed
from dsgd_bench.spec.schema import did_you_mean, read_value
from dsgd_bench.spec.trial import Study, Trial


class NodeChanges(NamedTuple):
    """The GPUs of a node, and the bit/s of all its NICs; None keeps a network's own."""

    gpus: int | None = None
    bandwidth: float | None = None

    def apply(self, network: NetworkSpec) -> NetworkSpec:
        """Return a network of such nodes, with at most one NIC per GPU."""
        if self.gpus:
            rails = min(network.rails, self.gpus)
            network = structs.replace(network, ranks_per_node=self.gpus, rails=rails)
        if self.bandwidth:
            per_nic = self.bandwidth / network.rails
            link = structs.replace(network.inter_node, bandwidth=per_nic)
            network = with_inter_node_link(network, link)
        return network


SAME_NODES = NodeChanges()


def with_inter_node_link(network: NetworkSpec, link: LinkSpec) -> NetworkSpec:
    """Return a network with a different inter-node latency and bandwidth.

    Measured costs are adjusted to match: bandwidths scale with the link bandwidth, and
    each RMA operation changes by twice the change in latency (a round trip). The
    minimum all-reduce time is only ever reduced, because the simulated rounds already
    account for a higher latency.
    """
    old, measured = network.inter_node, network.allreduce
    bandwidth_ratio = link.bandwidth / old.bandwidth if old.bandwidth else 1.0
    added_latency = link.latency - old.latency
    operations = {
        kind: OperationSpec(
            max(0.0, cost.seconds + 2 * added_latency), cost.bandwidth * bandwidth_ratio
        )
        for kind, cost in old.operations.items()
    }
    latency_ratio = (
        1 + added_latency / (old.latency + old.overhead) if added_latency < 0 else 1.0
    )
    return structs.replace(
        network,
        inter_node=structs.replace(link, operations=operations),
        allreduce=structs.replace(
            measured,
            seconds=measured.seconds * latency_ratio,
            bandwidth=measured.bandwidth * bandwidth_ratio,
        ),
    )


def resolve_network(profile: str, ranks: int) -> NetworkSpec:
    """Return the named preset, or the network that a machine profile describes.

    Raises
    ------
    ConfigError
        If there is no such preset or file, or the profile does not support `ranks`.
    """
    if profile in PRESETS:
        return PRESETS[profile]
    if not user_text.exists(Path(profile)):
        suggestion = did_you_mean(profile, PRESETS)
        raise ConfigError(
            f"the profile {profile[:80]}{suggestion} is neither a file nor a network "
            "preset: give the path of a machine profile, or one of "
            f"{', '.join(PRESETS)}"
        )
    from dsgd_bench.spec import machine_profile

    return machine_profile.read_profile(Path(profile)).network(ranks)


def network_for(trial: Trial, profile: str | None, group_ranks: int) -> NetworkSpec:
    """Return the network for a trial without one; by default `DEFAULT_PRESET`.

    A preset that describes only the links between nodes gets nodes of `group_ranks`
    ranks, so that each group fits on one, or the nodes that the trial asks for.

    Raises
    ------
    ConfigError
        See `resolve_network`.
    """
    name = profile or DEFAULT_PRESET
    network = resolve_network(name, trial.mpi_ranks)
    if name in PRESETS and network.ranks_per_node == 1:
        per_node = trial.ranks_per_node or group_ranks
        return structs.replace(network, ranks_per_node=per_node)
    return network


def node_sizes_of(profile: str | None) -> tuple[int, ...]:
    """Return a network's ranks per node; empty if a preset describes only links.

    Raises
    ------
    ConfigError
        See `resolve_network`.
    """
    name = profile or DEFAULT_PRESET
    size = resolve_network(name, 1).ranks_per_node
    return () if name in PRESETS and size == 1 else (size,)


def with_nodes_of(study: Study, profile: str | None) -> Study:
    """Return the study with its nodes, for size or for groups, being a profile's.

    Raises
    ------
    ConfigError
        See `resolve_network`; also if the nodes do not divide the ranks.
    """
    if nodes.is_sized_by_nodes(study):  # a machine's nodes must keep their ranks
        is_open = not (has_network(study) or study.node_sizes or study.allocation)
        sizes = node_sizes_of(profile) if is_open else ()
        return read_study(study, node_sizes=sizes) if sizes else study
    written = study.tables.get("study", {}).get("ranks_per_worker")
    values = written if isinstance(written, list | tuple) else [written]
    if profile is None or groups.NODE not in values or has_network(study):
        return study
    ranks = max(trial.mpi_ranks for trial in study.trials)
    per_node = resolve_network(profile, ranks).ranks_per_node
    return read_study(study, node_sizes=[per_node])


def has_network(study: Study) -> bool:
    """Return whether any trial of the study specifies a network."""
    return any(trial.network is not None for trial in study.trials)


def with_simulated_network(
    study: Study,
    profile: str | None = None,
    seed: int | None = None,
    node: NodeChanges = SAME_NODES,
) -> Study:
    """Return the study with every trial simulated over a network.

    Parameters
    ----------
    profile : str, optional
        Preset name or machine profile for a study that specifies no network. Defaults
        to `DEFAULT_PRESET`.
    seed : int, optional
        Seed of the scheduler; different seeds give different interleavings.
    node : NodeChanges, optional
        Changes to the network's nodes. The study must have been read for their size.

    Raises
    ------
    ConfigError
        If a trial cannot be simulated, or the network cannot be built.
    """
    study = benchmark_targets.with_simulated_gradients(study)
    if not has_network(study):
        default = None if study.node_sizes else DEFAULT_PRESET
        study = with_nodes_of(study, profile or default)
        written = [x for x in study.trials if not x.cell.is_per_node] or study.trials
        group_ranks = math.lcm(*(trial.ranks_per_worker for trial in written))

        def choose_network(trial: Trial) -> NetworkSpec:
            return node.apply(network_for(trial, profile, group_ranks))

        def place(trial: Trial) -> tuple[int, ...]:
            simulated = structs.replace(trial, network=choose_network(trial))
            return nodes.NodeLayout().distribute(simulated)

        study = with_networks(regrouping.regroup(study, place), choose_network)
        link_rates.check_simulated(study.trials, study.tables, has_table=False)
    elif profile is not None:
        raise ConfigError(
            f"{study.path}: the study has its own [network] table: omit the profile, "
            "or change the keys of that table"
        )
    elif node != SAME_NODES:
        study = with_networks(study, lambda trial: node.apply(_network_with(trial)))
    if node.bandwidth and all(trial.planned_nodes == 1 for trial in study.trials):
        raise ConfigError(
            "--bandwidth describes the links between nodes, but all ranks are on one "
            "node: remove it, or give more --nodes"
        )
    if seed is not None:
        seed = read_value(from_dict.to_builtins(seed), Seed, "the scheduler seed")
        study = with_networks(study, lambda trial: _network_with(trial, seed=seed))
    kept = []
    for part in problem_parts.split_study(study):
        searched = [
            searches.apply(x) if searches.has_search(x) else x for x in part.trials
        ]
        kept += form_choice.keep_best(searched, part.tables)
    study = structs.replace(study, trials=tuple(kept))
    return benchmark_targets.reduced_for_simulation(study)


def with_cpu_cost(study: Study, profile: str | None) -> Study:
    """Return a simulated study with the profile's measured CPU cost of transfers.

    Raises
    ------
    ConfigError
        If `profile` is not a machine profile that contains this measurement.
    """
    from dsgd_bench.spec import machine_profile

    sharing = None
    if profile is not None and profile not in PRESETS:
        sharing = machine_profile.read_profile(Path(profile)).sharing
    if sharing is None:
        raise ConfigError(
            "--on-cpu needs the measured CPU cost of transfers: give a --profile that "
            "this version has probed on several nodes, or set "
            "network.cpu_rate instead"
        )
    return with_networks(
        study, lambda trial: _network_with(trial, cpu_rate=sharing.cpu_rate)
    )


def with_networks(study: Study, network: Callable[[Trial], NetworkSpec]) -> Study:
    """Return the study with each trial simulated over ``network(trial)``.

    Raises
    ------
    ConfigError
        If a trial cannot be simulated over its network.
    """

    def changed(trial: Trial) -> Trial:
        trial = structs.replace(trial, network=network(trial), env={}, nodes=0)
        check_trial(trial)
        return trial

    try:
        trials = tuple(map(changed, study.trials))
    except ConfigError as error:
        raise ConfigError(f"{study.path}: {error}") from None
    return structs.replace(study, trials=trials)


def _network_with(trial: Trial, **keys: float) -> NetworkSpec:
    """Return a trial's network with the given keys replaced."""
    return structs.replace(trial.network or NetworkSpec(), **keys)

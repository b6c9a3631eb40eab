"""The keys of [network] that a cluster stands for, so that forms are chosen for it."""

from collections.abc import Sequence
from dataclasses import replace

from dsgd_bench.config import sweep
from dsgd_bench.config.cluster import Cluster
from dsgd_bench.config.study_keys import NETWORK
from dsgd_bench.config.sweep import Table
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.benchmark import SIZE
from dsgd_bench.spec.network import LINK_KEYS, PRESETS, NetworkSpec
from dsgd_bench.spec.request import ClusterOptions

RANKS, BANDWIDTH = "network.ranks_per_node", "network.inter_node.bandwidth"
DEVICE = "compute", "device"


def settle_network(
    cluster: Cluster,
    options: ClusterOptions,
    tables: Table,
    overrides: Sequence[str],
    *,
    adds_table: bool,
) -> tuple[Cluster, list[str]]:
    """Return a study's cluster, and its overrides with that cluster's keys.

    The keys that the study or ``--set`` has written replace the machine file's values.
    With `adds_table`, a study gets a [network] table if a preset's nodes are changed.

    Raises
    ------
    ConfigError
        If an override contradicts an option or a machine profile.
    """
    changed = sweep.override({}, overrides)
    changed_keys = sweep.list_keys(changed, NETWORK)
    written = sweep.merge(tables, changed)
    written_keys = sweep.list_keys(written, NETWORK)
    _reject_conflicts(options, changed_keys)
    if RANKS in written_keys:
        cluster = replace(cluster, ranks_per_node=options.gpus_per_node)
    if BANDWIDTH in written_keys:
        cluster = replace(cluster, bandwidth=options.bandwidth)
    is_benchmark = SIZE in tables
    if dict(sweep.leaves(written)).get(DEVICE) == "cpu" and not is_benchmark:
        cluster = replace(cluster, requests_gpus=False)
    own_keys = {key.split(".")[1] for key in sweep.list_keys(tables, NETWORK)}
    has_links = "network.preset" in changed_keys or not own_keys.isdisjoint(LINK_KEYS)
    if has_links and not options.profile:
        cluster = replace(cluster, profile=None)

    if cluster.measured:
        if NETWORK in changed and not has_links:
            raise ConfigError(
                f"--set cannot change the network of the machine profile "
                f"{cluster.profile}: remove the network keys, or name a preset"
            )
        return cluster, list(overrides)
    # A benchmark has the same forms on every network.
    changes_nodes = cluster.ranks_per_node or cluster.bandwidth
    if not (NETWORK in written or (adds_table and changes_nodes and not is_benchmark)):
        return cluster, list(overrides)

    added = []
    if (cluster.profile or cluster.requests_gpus) and not has_links:
        added.append(f'network.preset="{cluster.name}"')
    # `Cluster.change_nodes` gives a benchmark its bandwidth.
    keyed = replace(cluster, bandwidth=None) if is_benchmark else cluster
    added += _list_node_keys(keyed, _list_rails(sweep.override(written, added)))
    return cluster, [*overrides, *added]


def _reject_conflicts(options: ClusterOptions, changed_keys: set[str]) -> None:
    for flag, key, value in (
        ("--gpus-per-node", RANKS, options.gpus_per_node),
        ("--bandwidth", BANDWIDTH, options.bandwidth),
    ):
        if value and key in changed_keys:
            raise ConfigError(f"{flag} determines {key}: remove one of the two")


def _list_node_keys(cluster: Cluster, rails: set[int]) -> list[str]:
    keys = []
    if size := cluster.ranks_per_node:
        keys.append(f"{RANKS}={size}")
        if min(rails) > size:
            keys.append(f"network.rails={size}")
            rails = {size}
    if cluster.bandwidth and len(rails) == 1:
        keys.append(f"{BANDWIDTH}={cluster.bandwidth / min(rails)}")
    return keys


def _list_rails(tables: Table) -> set[int]:
    """Return the numbers of NICs per node; the expansion reports invalid values."""
    counts = []
    for table in sweep.as_list(tables.get(NETWORK, {})):
        keys = table if isinstance(table, dict) else {}
        for name in sweep.as_list(keys.get("preset")):
            preset = PRESETS.get(str(name), NetworkSpec())
            counts += sweep.as_list(keys.get("rails", preset.rails))
    return {count for count in counts if isinstance(count, int) and count > 0} or {1}

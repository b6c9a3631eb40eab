"""Studies that are sized by nodes: ``study.nodes`` and ``study.ranks = "all"``."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from dsgd_bench.config.sweep import Table, as_list
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec import schema
from dsgd_bench.spec.network import NetworkSpec
from dsgd_bench.spec.ranges import MAX_RANKS, RankCount
from dsgd_bench.spec.trial import Study, Trial

ALL = "all"
"""Value of ``study.ranks`` that takes all ranks of the enclosing job."""

DEFAULT_NODES = 4
"""Number of nodes that `ALL` means where there is no job, as in a simulation."""


@dataclass(frozen=True)
class NodeLayout:
    """The nodes for which a study is read.

    Attributes
    ----------
    node_sizes : tuple of int
        Ranks on each node, or one number for all nodes; empty if unknown.
    allocation : tuple of int
        Ranks on each node of the job that will run the study; empty if there is none.
    worker_ranks : int
        The fewest ranks that make whole workers, which a node of unknown size gets.
    placements : mapping of int to tuple of int
        As in `Study`.
    """

    node_sizes: tuple[int, ...] = ()
    allocation: tuple[int, ...] = ()
    worker_ranks: int = 1
    placements: Mapping[int, tuple[int, ...]] = field(default_factory=dict)

    @classmethod
    def of(cls, study: Study) -> "NodeLayout":
        """Return the nodes for which a study has been read."""
        return cls(study.node_sizes, study.allocation, placements=study.placements)

    def place(self, study_table: Table, network: NetworkSpec | None) -> tuple[int, ...]:
        """Return the ranks on each node of a trial; empty if it only has a rank count.

        Raises
        ------
        ConfigError
            If the number of nodes is invalid, or they have too many ranks.
        """
        allocation = self.allocation if network is None else ()
        if "nodes" in study_table:
            count: int = schema.read_value(
                study_table["nodes"], RankCount, "study.nodes"
            )
        elif study_table["ranks"] == ALL:
            count = len(allocation) or DEFAULT_NODES
        else:
            return ()
        if count <= len(allocation):
            return allocation[:count]
        known = allocation or self.node_sizes or (self.worker_ranks,)
        size = max(known) if network is None else network.ranks_per_node
        if count * size > MAX_RANKS:
            raise ConfigError(
                f"{count} nodes of {size} ranks exceed the limit of {MAX_RANKS} ranks: "
                f"use at most {MAX_RANKS // size} nodes"
            )
        return (size,) * count

    def distribute(self, trial: Trial) -> tuple[int, ...]:
        """Return the ranks that a trial will have on each node; empty if unknown."""
        ranks = trial.mpi_ranks
        if trial.network is not None:
            return _fill_nodes(ranks, [trial.ranks_per_node] * trial.planned_nodes)
        if ranks in self.placements:
            return self.placements[ranks]
        if trial.nodes > len(self.allocation):
            return _fill_nodes(ranks, [trial.ranks_per_node] * trial.nodes)
        if ranks <= sum(self.allocation) or len(self.allocation) > 1:
            return _fill_nodes(ranks, self.allocation)
        return self._distribute_over_machine(ranks)

    def _distribute_over_machine(self, ranks: int) -> tuple[int, ...]:
        if len(self.node_sizes) != 1:
            return _fill_nodes(ranks, self.node_sizes)
        count = math.ceil(ranks / self.node_sizes[0])
        if self.allocation:  # the machine's launcher fills one node after another
            return _fill_nodes(ranks, self.node_sizes * count)
        # A submitted job spreads its ranks evenly over the fewest nodes.
        size, larger = divmod(ranks, count)
        return (size + 1,) * larger + (size,) * (count - larger)


def _fill_nodes(ranks: int, capacities: Sequence[int]) -> tuple[int, ...]:
    """Return the ranks on the first nodes that hold them; empty if they do not fit."""
    sizes: list[int] = []
    for capacity in capacities:
        if remaining := ranks - sum(sizes):
            sizes.append(min(capacity, remaining))
    return tuple(sizes) if sum(sizes) == ranks else ()


def worker_ranks(tables: Table) -> int:
    """Return the fewest ranks that make whole workers in every trial of a study."""
    sizes = as_list(_study_table(tables).get("ranks_per_worker"))
    return math.lcm(*(size for size in sizes if isinstance(size, int) and size > 0))


def check_size_keys(study_table: Table) -> None:
    """Check that the size of a study is given either in ranks or in nodes.

    Raises
    ------
    ConfigError
        If the table has neither key or both, or its ranks are a word other than `ALL`.
    """
    ranks = study_table.get("ranks")
    if ranks is None and "nodes" not in study_table:
        raise ConfigError(
            f'the key study.ranks is missing: set it to a number or "{ALL}", or set '
            "study.nodes"
        )
    if "nodes" in study_table and ranks not in (None, ALL):
        raise ConfigError(
            "study.nodes (--nodes) and study.ranks are both set, but the ranks follow "
            "from the nodes: remove one of them"
        )
    for value in as_list(ranks):
        if isinstance(value, str) and value != ALL:
            raise ConfigError(
                f"study.ranks is {schema.format_value(value)} but must be an integer "
                f'at least 1, or "{ALL}"'
            )


def reject_ranks_per_node(tables: Table) -> None:
    """Raise a `ConfigError` that says where the ranks per node are set instead."""
    if "ranks_per_node" in _study_table(tables):
        raise ConfigError(
            "the key study.ranks_per_node does not exist: set slurm.ranks_per_node in "
            "the machine file, give the number to the launcher, or set "
            "network.ranks_per_node for a simulation"
        )


def are_sizes_in(overrides: Table) -> bool:
    """Return whether overrides give the ranks or the nodes."""
    return bool(_study_table(overrides).keys() & {"ranks", "nodes"})


def without_replaced_size(tables: Table, overrides: Table) -> Table:
    """Return `tables` without the ranks if `overrides` sets nodes, and vice versa."""
    written = _study_table(tables)
    if not (written and are_sizes_in(overrides)):
        return tables
    replaced = {"ranks", "nodes"} - _study_table(overrides).keys()
    return tables | {"study": {k: v for k, v in written.items() if k not in replaced}}


def takes_all_ranks(study: Study) -> bool:
    """Return whether a study takes its size from the job that runs it."""
    table = _study_table(study.tables)
    return "nodes" not in table and ALL in as_list(table.get("ranks"))


def is_sized_by_nodes(study: Study) -> bool:
    """Return whether the ranks of a study depend on the ranks per node."""
    return "nodes" in _study_table(study.tables) or takes_all_ranks(study)


def fits(study: Study, allocation: Sequence[int]) -> bool:
    """Return whether a study has the same trials in a job with these nodes, if any."""
    return not is_sized_by_nodes(study) or tuple(allocation) in ((), study.allocation)


def _study_table(tables: Table) -> Table:
    table = tables.get("study")
    return table if isinstance(table, dict) else {}

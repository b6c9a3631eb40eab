"""Warnings about ranks that ran on other hosts, or in another order, than intended."""

from collections.abc import Iterator, Sequence
from itertools import groupby

from dsgd_bench.analysis.emulated_model import find_emulated_model
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.io.phrases import pluralize


def check_planned_nodes(runs: Sequence[RunMetrics]) -> Iterator[str]:
    """Warn if the launcher put a trial on another number of nodes than was planned."""
    misplaced = [run for run in runs if run.provenance.get("planned_nodes")]
    if misplaced:
        run = max(misplaced, key=lambda run: run.trial.ranks)
        planned = pluralize(run.provenance["planned_nodes"], "node")
        yield (
            f"The launcher put {run.trial.ranks} ranks on"
            f" {pluralize(run.trial.nodes, 'node')}, but the study was planned for"
            f" {planned}. Its slow links and forms may not suit these hosts. Make the"
            " launcher, its host list and the machine file's ranks_per_node agree, and"
            " repeat the command."
        )


def check_large_messages(runs: Sequence[RunMetrics]) -> Iterator[str]:
    """Warn if a sweep's large messages neither crossed a link nor were throttled."""
    large = []
    for run in runs:
        is_sweep = run.trial.factors.get("protocol") or run.trial.cell.condition
        if is_sweep and run.fabric == "mpi" and find_emulated_model(run):
            large.append(run)
    if not large or any(run.trial.nodes != 1 for run in large):
        return
    links = "slowdown.links.bandwidth"
    if any(x.trial.ranks > 1 and not x.trial.factors.get(links) for x in large):
        yield (
            "Large messages stayed on one host without a throttle, so their times say"
            " nothing about a network. Run on several nodes, or give a link rate, as"
            " in --slowdowns 10Gbit."
        )


def check_rank_order(runs: Sequence[RunMetrics]) -> Iterator[str]:
    """Warn if the ranks of a gossip graph were not numbered host by host."""
    for run in runs:
        nodes = [place.node for place in run.origin.placement]
        is_interleaved = len(list(groupby(nodes))) > len(set(nodes))
        if is_interleaved and "graph" in run.trial.settings:
            yield (
                "The ranks alternated between hosts, so more edges of a graph may have"
                " crossed a link. Place consecutive ranks on a host (mpiexec -ppn, or"
                " srun --distribution=block) in the machine file's launcher."
            )
            return

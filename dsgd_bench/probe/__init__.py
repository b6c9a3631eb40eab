"""Communication and compute microbenchmarks of a machine: ``dsgd-bench probe``.

The probe times the fabric operations in the way that algorithms use them: on an
intra-node pair of ranks, on an inter-node pair, and on all ranks. The result is a
machine profile.
"""

import os
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import TYPE_CHECKING, Any, TypeAlias

from msgspec import structs

from dsgd_bench.bench.flags import GIB, short
from dsgd_bench.bench.output import header
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.preflight import BUSY_SECONDS
from dsgd_bench.host import mpi_bugs, provenance
from dsgd_bench.probe import busy, computing, patterns, tables
from dsgd_bench.probe.operations import AMONG_MANY, BETWEEN_TWO, BY_ALL
from dsgd_bench.probe.samples import FEWEST, LIMIT, ProbeOptions, Series
from dsgd_bench.spec.machine_profile import (
    ALLOCATED,
    FAR,
    MESSAGES,
    NEAR,
    PASSIVE,
    VERSION,
    Busy,
    GradientTime,
    Profile,
    Sharing,
)

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

__all__ = ["Probe", "ProbeOptions", "groups", "pairs"]

Stage: TypeAlias = Callable[[str], AbstractContextManager[None]]
"""Context manager factory that displays the name of the running measurement."""

VECTORS_HELD = 3
"""Peak number of largest-size vectors per rank, reached in the ring exchange."""

MEMORY_SHARE = 0.8
"""Fraction of a node's memory that the vectors may use."""


class Probe:
    """One rank of a probe run; the constructor is collective.

    Parameters
    ----------
    fabric : MpiFabric
        This rank's fabric.
    options : ProbeOptions
        The command-line options.

    Attributes
    ----------
    stages : int
        Number of measurement stages.

    Raises
    ------
    ConfigError
        If there is only one rank, the vectors do not fit in memory, or the profile
        cannot be written.
    """

    def __init__(self, fabric: "MpiFabric", options: ProbeOptions) -> None:
        if fabric.size < 2:
            raise ConfigError(
                "probe needs at least 2 ranks: start "
                "it as `mpiexec -n 4 dsgd-bench probe`, or with srun"
            )
        self._fabric, self._options = fabric, options
        self._nodes = _nodes(fabric)
        self._per_node = max(Counter(self._nodes).values())
        for reason in fabric.gather(self._refusal()):
            if reason:
                raise ConfigError(reason)
        self._pairs = pairs(self._nodes)
        self._groups = groups(fabric.size)
        self._thread = False
        self.stages = len(self._pairs) * (1 + len(BETWEEN_TWO))
        self.stages += len(self._groups) * len(AMONG_MANY) + len(BY_ALL)
        self.stages += len(computing.TIMED) + 1 + (FAR in self._pairs)

    def _refusal(self) -> str:
        """Return the reason why this rank cannot take part, or "" if it can."""
        largest, output = max(self._options.sizes), self._options.output
        need = VECTORS_HELD * self._per_node * largest
        host = provenance.describe_host()
        if need > MEMORY_SHARE * (host.memory_limit or host.memory_bytes):
            return (
                f"{self._per_node} ranks on a node need {need / GIB:.3g} GiB for "
                f"vectors of {short(largest)}: use smaller sizes, such as -m 8:4M"
            )
        folder = output.absolute().parent
        writable = os.access(folder, os.W_OK) and not output.is_dir()
        if self._fabric.rank == 0 and not writable:
            return f"{output} cannot be written: choose another --output"
        return ""

    def report(
        self, profile: Profile, series: dict[str, dict[str, Series]]
    ) -> list[str]:
        """Return the report lines, which are complete only on rank 0. Collective."""
        options = self._options
        measured = ", ".join(
            f"{name} (ranks {first} and {second})"
            for name, (first, second) in self._pairs.items()
        )
        missing = [name for name in (NEAR, FAR) if name not in self._pairs]
        facts = {
            "MPI library": profile.provenance["mpi_library"],
            "Nodes": f"{profile.nodes}, up to {profile.ranks_per_node} ranks per node",
            "Pairs": measured + "".join(f"; no {name} pair" for name in missing),
            "Iterations": f"{options.iterations}, reduced to fit {LIMIT:g} s per "
            f"size but at least {FEWEST}; warm-up {options.warm_up}",
            "Progress thread": "yes, as in trials on this machine"
            if self._thread
            else "no",
        }
        lines = header(self._fabric, "probe: communication and compute costs", facts)
        if self._fabric.rank:
            return lines
        for who, found in series.items():
            title = tables.CLASSES.get(who, who)
            lines += ["", *tables.latencies(title, found)]
            if options.full or options.percentiles:
                for name, one in found.items():
                    lines += ["", *tables.details(f"{title}: {name}", one, options)]
        if profile.sharing is not None:
            lines += ["", *tables.sharing(profile.sharing)]
            lines += patterns.unsteady(profile.pairs[FAR][MESSAGES], profile.sharing)
        for part in (tables.lines, tables.answers, tables.codecs, tables.computing):
            lines += ["", *part(profile)]
        return lines

    def run(self, stage: Stage) -> tuple[Profile, dict[str, dict[str, Series]]]:
        """Run all measurements.

        Returns
        -------
        tuple
            The profile, and its raw samples as participants -> operation -> series.
            Both are complete only on rank 0.
        """
        found = self._answers(stage)
        waits = any(
            answer.verdict != PASSIVE
            for flavors in found.values()
            for answer in flavors[ALLOCATED].values()
        )
        self._thread = self._fabric.gather(waits)[0]
        series: dict[str, dict[str, Series]] = {}
        for name, ranks in self._pairs.items():
            series[name] = self._series(name, ranks, BETWEEN_TWO, stage)
        for size in self._groups:
            who = f"{size} ranks"
            operations = AMONG_MANY | (BY_ALL if size == self._fabric.size else {})
            series[who] = self._series(who, range(size), operations, stage)
        times = {}
        for kind in computing.TIMED:
            with stage(f"gradients of {kind}"):
                times[kind] = computing.gradient(self._fabric, kind, self._options)
        with stage("codecs"):
            codecs = computing.codecs(self._fabric, self._options)
        profile = structs.replace(self._profile(found, series, times), codecs=codecs)
        if FAR in self._pairs:
            with stage("NIC contention"):
                profile = structs.replace(profile, sharing=self._sharing())
        return profile, series

    def _sharing(self) -> Sharing | None:
        """Time contention patterns on the first rank of each node; None on others."""
        nodes = [*dict.fromkeys(self._nodes)][: patterns.NODES]
        with self._part([*map(self._nodes.index, nodes)], thread=self._thread) as part:
            if part is None:
                return None
            size, seconds = patterns.measure(part, self._options)
            rate = patterns.cpu_rate(part, size, seconds[patterns.RING])
        found = patterns.fitted(len(nodes), size, seconds)
        return structs.replace(found, cpu_rate=rate)

    def _answers(self, stage: Stage) -> Busy:
        """Test RMA progress on busy targets, without and with the progress thread.

        The result contains only the pairs to which this rank belongs.
        """
        found = {}
        for name, ranks in self._pairs.items():
            with stage(f"{name}: RMA progress"):
                alone, with_thread = self._busy(ranks), self._busy(ranks, thread=True)
            if self._fabric.rank in ranks:
                found[name] = busy.answers(alone, with_thread)
        return found

    def _busy(self, ranks: Sequence[int], *, thread: bool = False) -> busy.Seconds:
        with self._part(ranks, thread=thread) as pair:
            return busy.times(pair) if pair else {}

    @contextmanager
    def _part(
        self, ranks: Sequence[int], *, thread: bool
    ) -> Iterator["MpiFabric | None"]:
        """Yield a sub-fabric on `ranks` and None on other ranks, which then sleep.

        The sub-fabric inherits the waiting strategy (`crowded`) of the full fabric.
        """
        from dsgd_bench.fabric.mpi.raw_averaging import sleeping_barrier

        part = self._fabric.split(ranks)
        if part is not None:
            part.oversubscribed = self._fabric.oversubscribed
            if thread:
                part.start_progress()
        yield part
        if part is not None:
            part.close()
        sleeping_barrier(self._fabric.comm)

    def _series(
        self, who: str, ranks: Sequence[int], operations: dict[str, Any], stage: Stage
    ) -> dict[str, Series]:
        """Time the operations on a subset of ranks; other ranks return no results."""
        found = {}
        with self._part(ranks, thread=self._thread) as part:
            for name, operation in operations.items():
                with stage(f"{who}: {name}"):
                    if part is not None:
                        found[name] = operation(part, self._options)
        return found

    def _profile(
        self,
        found: Busy,
        series: dict[str, dict[str, Series]],
        times: dict[str, GradientTime],
    ) -> Profile:
        origin = self._fabric.describe()
        family, _ = mpi_bugs.identify_library(origin["mpi_library"])
        measured = {
            who: {name: one.measured() for name, one in all_.items() if one.samples}
            for who, all_ in series.items()
        }
        among = {
            name: {
                size: measured[f"{size} ranks"][name]
                for size in self._groups
                if measured[f"{size} ranks"]
            }
            for name in AMONG_MANY
        }
        return Profile(
            VERSION,
            origin | provenance.collect() | {"progress_thread": self._thread},
            ranks=self._fabric.size,
            nodes=len(set(self._nodes)),
            ranks_per_node=self._per_node,
            pairs={name: measured[name] for name in self._pairs},
            allreduce=among["allreduce"],
            neighborhood=among["neighborhood"],
            busy_target=BUSY_SECONDS,
            busy=found,
            remedies=busy.remedies(found, family),
            gradients=times,
            updates={
                name: measured[f"{self._fabric.size} ranks"][name]
                for name in BY_ALL
                if measured[f"{self._fabric.size} ranks"]
            },
            timer=computing.timer(self._fabric.now),
        )


def _nodes(fabric: "MpiFabric") -> list[Any]:
    """Return a node identifier for every rank; collective.

    It combines the host name and the shared-memory group. Containers, and the groups
    into which ``MPIR_CVAR_NUM_CLIQUES`` splits a host, thus count as separate nodes.
    """
    return list(zip(fabric.nodes(), fabric.gather(min(fabric.near)), strict=True))


def pairs(nodes: Sequence[Any]) -> dict[str, tuple[int, int]]:
    """Pair rank 0 with the first other rank on its node and the first on another node.

    Parameters
    ----------
    nodes : sequence
        The node identifier of each rank.
    """
    near = [node == nodes[0] for node in nodes]
    found = {}
    for name, same in ((NEAR, True), (FAR, False)):
        if same in near[1:]:
            found[name] = (0, near.index(same, 1))
    return found


def groups(size: int) -> list[int]:
    """Return the group sizes for timing collectives: 2, 4, 8, ..., `size`."""
    powers = [2**k for k in range(1, size.bit_length()) if 2**k < size]
    return [*powers, size]

"""Driver of the probe: runs all measurements and assembles the machine profile."""

import os
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import TYPE_CHECKING, Any, TypeAlias

from msgspec import structs

from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.preflight import BUSY_SECONDS
from dsgd_bench.host import mpi_bugs, provenance
from dsgd_bench.spec.argument_types import GIB, format_exact_size
from dsgd_bench.spec.machine_profile import (
    ALLOCATED,
    INTER_NODE,
    INTRA_NODE,
    PASSIVE,
    SCHEMA_VERSION,
    SEND_RECEIVE,
    Contention,
    GradientTime,
    MachineProfile,
    ProgressTable,
)
from dsgd_bench.tools.bench.output import format_header
from dsgd_bench.tools.probe import compute, contention, rma_progress, tables
from dsgd_bench.tools.probe.operations import (
    COLLECTIVE_OPERATIONS,
    PAIR_OPERATIONS,
    UPDATE_OPERATIONS,
)
from dsgd_bench.tools.probe.sampling import (
    BUDGET_SECONDS,
    MIN_SAMPLES,
    ProbeOptions,
    SampleSeries,
)

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

StageDisplay: TypeAlias = Callable[[str], AbstractContextManager[None]]
"""Context manager factory that displays the name of the running measurement."""

PEAK_VECTORS = 3
"""Peak number of largest-size vectors per rank, reached in the ring exchange."""

MEMORY_FRACTION = 0.8
"""Fraction of a node's memory that the vectors may use."""


class Probe:
    """One rank of a probe run; the constructor is collective.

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
        self._nodes = _identify_nodes(fabric)
        self._per_node = max(Counter(self._nodes).values())
        for reason in fabric.gather(self._check_requirements()):
            if reason:
                raise ConfigError(reason)
        self._pairs = choose_pairs(self._nodes)
        self._groups = choose_group_sizes(fabric.size)
        self._progress_thread = False
        self.stages = len(self._pairs) * (1 + len(PAIR_OPERATIONS))
        self.stages += len(self._groups) * len(COLLECTIVE_OPERATIONS) + len(
            UPDATE_OPERATIONS
        )
        self.stages += len(compute.TIMED_PROBLEMS) + 1 + (INTER_NODE in self._pairs)

    def _check_requirements(self) -> str:
        """Return the reason why this rank cannot take part, or "" if it can."""
        largest, output = max(self._options.sizes), self._options.output
        need = PEAK_VECTORS * self._per_node * largest
        host = provenance.describe_host()
        if need > MEMORY_FRACTION * (host.memory_limit or host.memory_bytes):
            return (
                f"{self._per_node} ranks on a node need {need / GIB:.3g} GiB for "
                f"vectors of {format_exact_size(largest)}: use smaller sizes, such as "
                "-m 8:4M"
            )
        folder = output.absolute().parent
        writable = os.access(folder, os.W_OK) and not output.is_dir()
        if self._fabric.rank == 0 and not writable:
            return f"{output} cannot be written: choose another --output"
        return ""

    def report(
        self, profile: MachineProfile, series: dict[str, dict[str, SampleSeries]]
    ) -> list[str]:
        """Return the report lines, which are complete only on rank 0. Collective."""
        options = self._options
        lines = self._format_header(profile)
        if self._fabric.rank:
            return lines
        for participants, by_operation in series.items():
            title = tables.PAIR_TITLES.get(participants, participants)
            lines += ["", *tables.format_latencies(title, by_operation)]
            if options.full or options.percentiles:
                for name, samples in by_operation.items():
                    lines += [
                        "",
                        *tables.format_details(f"{title}: {name}", samples, options),
                    ]
        if profile.sharing is not None:
            lines += ["", *tables.format_contention(profile.sharing)]
            lines += contention.warn_about_drift(
                profile.pairs[INTER_NODE][SEND_RECEIVE], profile.sharing
            )
        for format_section in (
            tables.format_fits,
            tables.format_rma_progress,
            tables.format_codecs,
            tables.format_compute_times,
        ):
            lines += ["", *format_section(profile)]
        return lines

    def _format_header(self, profile: MachineProfile) -> list[str]:
        """Return the header lines, which describe the setup. Collective."""
        options = self._options
        measured = ", ".join(
            f"{name} (ranks {first} and {second})"
            for name, (first, second) in self._pairs.items()
        )
        missing = [name for name in (INTRA_NODE, INTER_NODE) if name not in self._pairs]
        setup = {
            "MPI library": profile.provenance["mpi_library"],
            "Nodes": f"{profile.nodes}, up to {profile.ranks_per_node} ranks per node",
            "Pairs": measured + "".join(f"; no {name} pair" for name in missing),
            "Iterations": f"{options.iterations}, reduced to fit {BUDGET_SECONDS:g} s "
            f"per size but at least {MIN_SAMPLES}; warm-up {options.warm_up}",
            "Progress thread": "yes, as in trials on this machine"
            if self._progress_thread
            else "no",
        }
        return format_header(
            self._fabric, "probe: communication and compute costs", setup
        )

    def run(
        self, stage: StageDisplay
    ) -> tuple[MachineProfile, dict[str, dict[str, SampleSeries]]]:
        """Run all measurements.

        Returns
        -------
        tuple
            The profile, and its raw samples as participants -> operation -> series.
            Both are complete only on rank 0.
        """
        progress_results = self._test_rma_progress(stage)
        waits = any(
            timing.verdict != PASSIVE
            for flavors in progress_results.values()
            for timing in flavors[ALLOCATED].values()
        )
        self._progress_thread = self._fabric.gather(waits)[0]
        series: dict[str, dict[str, SampleSeries]] = {}
        for name, ranks in self._pairs.items():
            series[name] = self._time_operations(name, ranks, PAIR_OPERATIONS, stage)
        for size in self._groups:
            participants = f"{size} ranks"
            operations = COLLECTIVE_OPERATIONS | (
                UPDATE_OPERATIONS if size == self._fabric.size else {}
            )
            series[participants] = self._time_operations(
                participants, range(size), operations, stage
            )
        times = {}
        for kind in compute.TIMED_PROBLEMS:
            with stage(f"gradients of {kind}"):
                times[kind] = compute.time_gradient(self._fabric, kind, self._options)
        with stage("codecs"):
            codecs = compute.time_codecs(self._fabric, self._options)
        profile = structs.replace(
            self._build_profile(progress_results, series, times), codecs=codecs
        )
        if INTER_NODE in self._pairs:
            with stage("NIC contention"):
                profile = structs.replace(profile, sharing=self._measure_contention())
        return profile, series

    def _measure_contention(self) -> Contention | None:
        """Time contention patterns on the first rank of each node; None on others."""
        nodes = [*dict.fromkeys(self._nodes)][: contention.MAX_NODES]
        with self._subgroup(
            [*map(self._nodes.index, nodes)], thread=self._progress_thread
        ) as part:
            if part is None:
                return None
            size, seconds = contention.time_patterns(part, self._options)
            rate = contention.measure_cpu_rate(part, size, seconds[contention.RING])
        sharing = contention.fit_nic_parameters(len(nodes), size, seconds)
        return structs.replace(sharing, cpu_rate=rate)

    def _test_rma_progress(self, stage: StageDisplay) -> ProgressTable:
        """Test RMA progress on busy targets, without and with the progress thread.

        The result contains only the pairs to which this rank belongs.
        """
        results = {}
        for name, ranks in self._pairs.items():
            with stage(f"{name}: RMA progress"):
                without_thread = self._time_busy_target(ranks)
                with_thread = self._time_busy_target(ranks, thread=True)
            if self._fabric.rank in ranks:
                results[name] = rma_progress.classify_operations(
                    without_thread, with_thread
                )
        return results

    def _time_busy_target(
        self, ranks: Sequence[int], *, thread: bool = False
    ) -> rma_progress.FlavorTimes:
        with self._subgroup(ranks, thread=thread) as pair:
            return rma_progress.time_operations(pair) if pair else {}

    @contextmanager
    def _subgroup(
        self, ranks: Sequence[int], *, thread: bool
    ) -> Iterator["MpiFabric | None"]:
        """Yield a sub-fabric on `ranks` and None on other ranks, which then sleep.

        The sub-fabric inherits the waiting strategy (`oversubscribed`) of its parent.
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

    def _time_operations(
        self,
        participants: str,
        ranks: Sequence[int],
        operations: dict[str, Any],
        stage: StageDisplay,
    ) -> dict[str, SampleSeries]:
        """Time the operations on a subset of ranks; other ranks return no results."""
        results = {}
        with self._subgroup(ranks, thread=self._progress_thread) as part:
            for name, operation in operations.items():
                with stage(f"{participants}: {name}"):
                    if part is not None:
                        results[name] = operation(part, self._options)
        return results

    def _build_profile(
        self,
        progress_results: ProgressTable,
        series: dict[str, dict[str, SampleSeries]],
        times: dict[str, GradientTime],
    ) -> MachineProfile:
        origin = self._fabric.describe()
        family, _ = mpi_bugs.identify_library(origin["mpi_library"])
        measured = {
            participants: {
                name: samples.measured()
                for name, samples in by_operation.items()
                if samples.samples
            }
            for participants, by_operation in series.items()
        }
        collectives = {
            name: {
                size: measured[f"{size} ranks"][name]
                for size in self._groups
                if measured[f"{size} ranks"]
            }
            for name in COLLECTIVE_OPERATIONS
        }
        return MachineProfile(
            SCHEMA_VERSION,
            origin | provenance.collect() | {"progress_thread": self._progress_thread},
            ranks=self._fabric.size,
            nodes=len(set(self._nodes)),
            ranks_per_node=self._per_node,
            pairs={name: measured[name] for name in self._pairs},
            allreduce=collectives["allreduce"],
            neighborhood=collectives["neighborhood"],
            busy_target=BUSY_SECONDS,
            busy=progress_results,
            remedies=rma_progress.suggest_remedies(progress_results, family),
            gradients=times,
            updates={
                name: measured[f"{self._fabric.size} ranks"][name]
                for name in UPDATE_OPERATIONS
                if measured[f"{self._fabric.size} ranks"]
            },
            timer=compute.time_clock_read(self._fabric.now),
        )


def _identify_nodes(fabric: "MpiFabric") -> list[Any]:
    """Return a node identifier for every rank; collective.

    It combines the host name and the shared-memory group. Containers, and the groups
    into which ``MPIR_CVAR_NUM_CLIQUES`` splits a host, thus count as separate nodes.
    """
    return list(zip(fabric.nodes(), fabric.gather(min(fabric.near)), strict=True))


def choose_pairs(nodes: Sequence[Any]) -> dict[str, tuple[int, int]]:
    """Pair rank 0 with the first other rank on its node and the first on another."""
    same_node = [node == nodes[0] for node in nodes]
    chosen = {}
    for name, is_local in ((INTRA_NODE, True), (INTER_NODE, False)):
        if is_local in same_node[1:]:
            chosen[name] = (0, same_node.index(is_local, 1))
    return chosen


def choose_group_sizes(size: int) -> list[int]:
    """Return the group sizes for timing collectives: 2, 4, 8, ..., `size`."""
    powers = [2**k for k in range(1, size.bit_length()) if 2**k < size]
    return [*powers, size]

"""Machine diagnostics for ``dsgd-bench doctor``: MPI, launcher, HDF5 and cores.

Checks that need MPI ranks run in a small test job; the others run in this process.
"""

import json
import os
import sys
from dataclasses import dataclass
from importlib.util import find_spec

import msgspec
import numpy as np

from dsgd_bench import arrays
from dsgd_bench.batch import job_env
from dsgd_bench.errors import ConfigError, GpuError, LaunchError
from dsgd_bench.fabric import preflight
from dsgd_bench.host import (
    cgroups,
    cma,
    energy,
    environment,
    mpi_bugs,
    placement,
    provenance,
    shared_memory,
)
from dsgd_bench.host.placement import Arranged
from dsgd_bench.io import printing
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import capacity, launch, rank_process

GOOD, NOTE, BAD = "ok", "note", "bad"
ANSWER = "DSGD_BENCH_DOCTOR "
GIB, MIB = 2**30, 2**20
LARGE_MESSAGE_BYTES = 2 * MIB
"""Size of a test all-reduce, large enough for the rendezvous and single-copy paths."""


@dataclass(frozen=True)
class Finding:
    """One line of the diagnosis: the item checked, the result and a verdict."""

    what: str
    found: str
    verdict: str


class Answer(msgspec.Struct, frozen=True):
    """Results of the MPI test job, which rank 0 prints as JSON.

    Attributes
    ----------
    mpi_library, mpi_version, thread_level : str
        The library's version string, the version of the MPI standard, and the provided
        level of thread support.
    libmpi_path : str or None
        Path of the loaded MPI library.
    cores : int or float
        Total number of cores available to the ranks of one node.
    placement : list of Arranged
        Placement of each rank, indexed by rank.
    environment : dict of str to str
        MPI-related environment variables of rank 0, with secrets redacted.
    progress : Verdict
        Result of the preflight test of asynchronous RMA progress.
    known_bugs : list of str
        A description of each known MPI bug that can affect this job.
    cma_forbidden : bool
        Whether any rank may not call ``process_vm_readv``.
    """

    mpi_library: str
    mpi_version: str
    thread_level: str
    libmpi_path: str | None
    cores: int | float
    placement: list[Arranged]
    environment: dict[str, str]
    progress: preflight.PreflightResult
    known_bugs: list[str]
    cma_forbidden: bool = False


def examine(machine: Machine, ranks: int) -> list[Finding]:
    """Examine this machine with a job of `ranks` ranks."""
    return [*_here(machine, ranks), *_in_job(machine, ranks)]


def _here(machine: Machine, ranks: int) -> list[Finding]:
    cores, usable = provenance.cores(), provenance.usable_cores()
    cpus = len(provenance.host().cpus_allowed)
    threads = machine.threads_per_rank
    said = f"{cores} cores and {cpus} hardware threads available"
    if usable < cores:
        said += f"; the cgroup CPU quota is {usable:g} cores"
    return [
        Finding("python", f"{sys.version.split()[0]} at {sys.executable}", GOOD),
        Finding("cores", said, NOTE if usable < cores else GOOD),
        _memory(),
        _shared_memory(ranks),
        Finding("BLAS threads", f"{threads} per rank, set for every rank", GOOD),
        _hdf5(),
        _gpu(),
        _energy(),
    ]


def _energy() -> Finding:
    why_not = energy.why_not()
    return Finding(
        "energy",
        why_not or ("energy counters are available"),
        NOTE if why_not else GOOD,
    )


def _memory() -> Finding:
    left, limit = environment.available_memory(), cgroups.memory_limit()
    said = "unknown" if left is None else f"{left / GIB:.1f} GiB available"
    if limit is not None:
        said += f"; the cgroup memory limit is {limit / GIB:.1f} GiB"
    return Finding("memory", said, GOOD)


def _shared_memory(ranks: int) -> Finding:
    """Compare what ranks need in ``/dev/shm`` with what is there."""
    left, need = shared_memory.left(), capacity.shared_memory_needed(ranks)
    if left is None:
        return Finding("shared memory", f"{shared_memory.SHM} does not exist", NOTE)
    if lack := capacity.too_little_shared_memory(ranks):
        return Finding("shared memory", lack, NOTE)  # the test job may still succeed
    said = (
        f"{left / MIB:.0f} MiB free in {shared_memory.SHM}; {ranks} ranks need about "
    )
    return Finding("shared memory", f"{said}{need / MIB:.0f} MiB + RMA windows", GOOD)


def _gpu() -> Finding:
    """Describe the GPU that `compute.device = "cuda"` would use on this machine."""
    if find_spec("cupy") is None:
        return Finding("GPU", "CuPy is not installed: ranks compute on the CPU", GOOD)
    try:
        place = arrays.get_device("cuda")
        with place.guard(0):
            gpu = place.describe()
    except (ConfigError, GpuError) as error:
        return Finding("GPU", str(error), NOTE)
    mps = (
        ("is running")
        if gpu["mps"]
        else ("is not running, so ranks that share a GPU are time-sliced")
    )
    return Finding(
        "GPU",
        f"{gpu['name']}, {gpu['memory'] / 2**30:.0f} GiB, CuPy {gpu['cupy']}; the "
        f"Multi-Process Service {mps}",
        GOOD,
    )


def _hdf5() -> Finding:
    from dsgd_bench import trace

    version, parallel = trace.hdf5_build()
    kind = "parallel" if parallel else "serial (parallel HDF5 is not needed)"
    return Finding("HDF5", f"{version}, {kind}", GOOD)


def _in_job(machine: Machine, ranks: int) -> list[Finding]:
    """Launch the MPI test job and return its findings."""
    answers: list[Answer] = []
    complaints: list[str] = []

    def listen(line: str) -> None:
        if line.startswith(ANSWER):
            # msgspec's JSON decoder rejects names that are not valid UTF-8
            written = json.loads(line.removeprefix(ANSWER))
            answers.append(msgspec.convert(written, Answer))
        else:
            complaints.append(line)

    ask = ["doctor-rank", str(ranks), machine.progress]
    try:
        launcher = launch.find(machine.launcher[0], sys.executable)
        status = rank_process.start(machine, ranks, ask, listen)
    except LaunchError as error:
        return [Finding("launcher", str(error), BAD)]
    found = [Finding("launcher", f"{launcher} ({launch.family(launcher)})", GOOD)]
    if status or not answers:
        said = next((line for line in complaints if "dsgd-bench:" in line), None)
        said = said or " ".join(complaints[-3:]) or "no output"
        if capacity.killed_by_memory(status, complaints):
            said = capacity.too_little_shared_memory(ranks) or said
        said = cma.explain_failure(complaints) or said
        return [*found, Finding("ranks", f"exit status {status}: {said}", BAD)]
    return [*found, *_judge(answers[0], ranks)]


def _judge(answer: Answer, ranks: int) -> list[Finding]:
    path = answer.libmpi_path or "unknown"
    findings = [
        Finding("ranks", f"{ranks} started in one MPI job", GOOD),
        Finding(
            "MPI library",
            f"{answer.mpi_library}, standard {answer.mpi_version}, at {path}",
            GOOD,
        ),
        Finding("thread level", answer.thread_level, GOOD),
        *_judge_library(answer),
        *_judge_placement(answer.placement, answer.cores),
    ]
    for where, pair in answer.progress.pairs.items():
        for name, found in pair.operations.items():
            how = {
                "passive": "progresses while the target rank computes",
                "with-thread": (
                    "progresses while the target rank computes, using the progress "
                    "thread"
                ),
                "waits": (
                    "no asynchronous RMA progress: blocks while the target rank "
                    "computes; set progress = 'thread' in the machine file"
                ),
            }[found.verdict]
            findings.append(
                Finding(
                    f"{name}, {where.replace('_', ' ')}",
                    f"{how} ({found.seconds * 1e3:.3g} ms)",
                    BAD if found.verdict == preflight.WAITS else GOOD,
                )
            )
    return findings


def _judge_library(answer: Answer) -> list[Finding]:
    """Check the MPI library: shadowing of the site's MPI, CMA and known bugs."""
    findings = []
    if hidden := environment.shadowed(answer.libmpi_path, answer.environment):
        sure = environment.site_mpi(answer.environment)
        findings.append(Finding("site's MPI", hidden, BAD if sure else NOTE))
    if answer.cma_forbidden:
        text = (
            "process_vm_readv is forbidden, as in many containers, so CMA is disabled "
            "and large intra-node messages need an extra copy; grant CAP_SYS_PTRACE "
            "to allow it"
        )
        findings.append(Finding("cross-memory attach", text, NOTE))
    if not answer.known_bugs:
        text = "none applies to this library on these nodes"
        findings.append(Finding("known bugs", text, GOOD))
    bugs = (Finding("known bug", sentence, NOTE) for sentence in answer.known_bugs)
    return [*findings, *bugs]


def _judge_placement(places: list[Arranged], cores: float) -> list[Finding]:
    """Report the placement of ranks on nodes and cores, and any oversubscription."""
    shares = any(place.shares for place in places)
    threads = max(place.threads for place in places)
    said = f"{placement.summary(places)}, {threads} thread{'s' * (threads > 1)} each"
    if shares:
        on = f"{len(places)} ranks on {cores:g} cores: "
        on = on if len({place.node for place in places}) == 1 else ""
        said += f"; {on}the cores are oversubscribed, so timings are unreliable"
    verdict = NOTE if shares else GOOD
    nodes = placement.lines(places).items()
    return [
        Finding("oversubscription", said, verdict),
        *(Finding(f"node {host}", text, verdict) for host, text in nodes),
    ]


def _site_variables() -> dict[str, str]:
    """Return this rank's environment variables that identify a site's MPI library."""
    names = (*environment.SITE_MPI, job_env.job().job, "LOADEDMODULES")
    return {name: os.environ[name] for name in names if name in os.environ}


def on_rank(ranks: int, mode: str) -> int:
    """Run one rank of the MPI test job; rank 0 prints the results as JSON."""
    try:
        fabric = rank_process.meet(ranks)
    except LaunchError as error:
        printing.complain(f"dsgd-bench: {error}")
        return rank_process.REFUSED
    with rank_process.answering(fabric):
        described, path = fabric.describe(), environment.libmpi()
        fabric.sum(np.zeros(LARGE_MESSAGE_BYTES // 4, np.float32))
        answer = Answer(
            mpi_library=described["mpi_library"],
            mpi_version=described["mpi_version"],
            thread_level=described["thread_level"],
            libmpi_path=path,
            cores=described["cores"],
            placement=placement.read(described["placement"]),
            environment=provenance.recorded_variables() | _site_variables(),
            progress=preflight.preflight(fabric, mode),
            known_bugs=mpi_bugs.on_these_ranks(described, path),
            cma_forbidden=any(fabric.gather(cma.is_forbidden())),
        )
        if fabric.rank == 0:
            printing.lines([ANSWER + json.dumps(msgspec.to_builtins(answer))])
    rank_process.leave(fabric)
    return 0

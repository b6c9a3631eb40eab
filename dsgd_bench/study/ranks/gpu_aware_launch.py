"""The separate launch of `gpu_aware_self_test`, so that a fault ends no trial.

The ranks run this module. Rank 0 prints the verdict so far after each stage.
"""

import os
import resource
import sys
import time
from collections.abc import Hashable, Iterable
from contextlib import suppress
from pathlib import Path

import numpy as np
from msgspec import structs

from dsgd_bench.errors import HangError
from dsgd_bench.fabric.gpu.gpu_aware_verdict import Verdict
from dsgd_bench.host import processes
from dsgd_bench.io import printing
from dsgd_bench.spec.machine import GpuSpec, Machine
from dsgd_bench.spec.trial import ComputeSpec, Trial
from dsgd_bench.study import allocation
from dsgd_bench.study.ranks import launch

LOG_NAME, VERDICT_PREFIX = "gpu-aware-test.log", "Verdict on GPU-aware MPI: "
UNFINISHED = "the test of GPU-aware MPI crashed or hung"
SWEPT = "GPU-aware MPI is not tested with swept variables"

_verdicts: dict[Hashable, tuple[int, Verdict]] = {}
"""The tested size of a model in bytes, and the verdict, by the launch's settings."""


def find_verdict(
    trial: Trial, machine: Machine, open_trials: Iterable[Trial], folder: Path
) -> Verdict | None:
    """Return the verdict for a trial's ranks, if its GPUs may be on several nodes.

    The first such trial launches the test on all nodes of the batch job, or else on
    the ranks of the largest open trial. So does a later one with a larger model than
    was tested. The log is written to its `folder`.
    """
    if not _may_use_gpu_aware_mpi(trial, machine):
        return None
    if trial.env:
        return Verdict(SWEPT, SWEPT)
    key = _identify_launch(machine)
    if needs_test(trial, machine):
        trials = [x for x in (trial, *open_trials) if x.compute.device == "cuda"]
        largest = max(trials, key=lambda other: other.mpi_ranks)
        if sizes := allocation.batch_allocation(machine):
            whole_job = {"ranks": sum(sizes), "nodes": 0, "ranks_per_worker": 1}
            largest = structs.replace(trial, **whole_job)
        nbytes, log = max(map(_count_model_bytes, trials)), folder / LOG_NAME
        _verdicts[key] = nbytes, _launch_test(largest, machine, nbytes, log)
    return _verdicts[key][1]


def needs_test(trial: Trial, machine: Machine) -> bool:
    """Return whether `find_verdict` would launch the test for a trial."""
    if trial.env or not _may_use_gpu_aware_mpi(trial, machine):
        return False
    tested_bytes, verdict = _verdicts.get(_identify_launch(machine), (0, None))
    if verdict and verdict.messages and verdict.windows:
        return False
    return _count_model_bytes(trial) > tested_bytes


def _may_use_gpu_aware_mpi(trial: Trial, machine: Machine) -> bool:
    if trial.compute.device != "cuda" or trial.mpi_ranks == 1:
        return False
    is_one_node = len(allocation.batch_allocation(machine)) == 1
    return machine.gpu.transport in ("auto", "gpu-aware") and not is_one_node


def _identify_launch(machine: Machine) -> Hashable:
    return machine.launcher, *machine.default_env.items(), *os.environ.items()


def _count_model_bytes(trial: Trial) -> int:
    from dsgd_bench.study import plan  # the test's ranks do not need it

    if parameters := trial.compute.parameters:
        return parameters * np.dtype(trial.problem.dtype).itemsize
    return plan.model_bytes(trial)


def _launch_test(trial: Trial, machine: Machine, nbytes: int, log: Path) -> Verdict:
    ranks, python = trial.mpi_ranks, sys.executable
    placement = allocation.placement_options(trial, machine)
    command = launch.launcher_command(ranks, machine, python, placement)
    command += python, "-P", "-m", "mpi4py", "-m", __name__
    command += str(ranks), machine.progress, str(nbytes)
    verdict, stage_start = Verdict(UNFINISHED, UNFINISHED), time.monotonic()

    def read_verdict(line: str) -> None:
        nonlocal verdict, stage_start
        with suppress(ValueError):  # it is other output
            verdict = Verdict.decode(line.partition(VERDICT_PREFIX)[2])
            stage_start = time.monotonic()

    def check_time() -> None:
        if time.monotonic() > stage_start + machine.watchdog:
            raise HangError(UNFINISHED)

    variables = launch.launcher_environment(ranks, machine, python)
    with suppress(HangError):
        if not processes.run(command, variables, log, read_verdict, on_poll=check_time):
            return verdict
    # The windows' stage comes last, and includes the end of the processes.
    return structs.replace(verdict, windows=verdict.windows or UNFINISHED)


def _run_rank(ranks: int, progress: str, model_bytes: int) -> None:
    from dsgd_bench.fabric.preflight import preflight
    from dsgd_bench.study.ranks import rank_environment, rank_order, rank_process
    from dsgd_bench.trial import devices

    rank_process.prepare_process()
    rank_environment.raise_limits()
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    fabric = rank_process.connect(ranks)
    fabric = fabric.renumber(rank_order.order_by_host(fabric.nodes()))
    hosts = frozenset(fabric.nodes())

    def report(messages: str, windows: str) -> None:
        if fabric.rank == 0:
            word = Verdict(messages, windows, hosts).encode()
            printing.print_stderr(f"{VERDICT_PREFIX}{word}")

    is_aware = fabric.reports_cuda_support() or fabric.reports_rocm_support()
    if len(hosts) > 1 and all(fabric.gather(is_aware)):
        gpu = devices.select_device(fabric, ComputeSpec(device="cuda"), GpuSpec())
        from dsgd_bench.fabric.gpu.gpu_aware_self_test import GpuAwareSelfTest

        preflight(fabric, progress)
        self_test = GpuAwareSelfTest(fabric, gpu, model_bytes)  # type: ignore[arg-type]
        report(UNFINISHED, UNFINISHED)
        report(messages := self_test.test_messages(), UNFINISHED)
        report(messages, self_test.test_windows())
    else:
        report(*2 * ["the MPI library is not GPU-aware"])
    fabric.finalize()


if __name__ == "__main__":
    _run_rank(int(sys.argv[1]), sys.argv[2], int(sys.argv[3]))

"""The warnings that a loop on GPUs communicates without NCCL, or without IPC."""

from collections.abc import Mapping

from dsgd_bench.fabric.gpu.ipc_fallback import IpcFailure
from dsgd_bench.fabric.gpu.nccl_library import library_name
from dsgd_bench.pytorch.job import world


def warn_of_fallback(choice: Mapping[str, str] | None, *, has_ipc: bool) -> None:
    """Warn once if ``auto`` has not found NCCL; `choice` is a `CollectivesLibrary`."""
    if not choice or choice["library"] == "nccl":
        return
    path = f"MPI, which is usually much slower than {library_name()}"
    if has_ipc:
        path = f"IPC instead of {library_name()}"
    world.warn_once(
        f"collectives use {path}, "
        f'because {choice["why"]}: fix this, or pass collectives="mpi"'
    )


def warn_of_staged_windows(transport: Mapping[str, str]) -> None:
    """Warn once if the test of IPC has failed for a `GpuTransport`, as a mapping."""
    if kind := transport["ipc_failure"]:
        failure = IpcFailure(kind, transport["windows_why"])
        advice = ", or pass" if failure.remedy else ": to silence this warning, pass"
        explanation = failure.explain("AD-PSGD and DASGD")
        world.warn_once(f'{explanation}{advice} transport="staged"')

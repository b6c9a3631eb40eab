"""The warnings that a loop on GPUs communicates without NCCL, or without IPC."""

from collections.abc import Mapping

from dsgd_bench.fabric.gpu import ipc_fallback
from dsgd_bench.fabric.gpu.nccl_library import library_name
from dsgd_bench.pytorch.job import world

DELIBERATE_REASONS = ("requested", "a single rank does not communicate")


def warn_of_fallback(choice: Mapping[str, str] | None, *, has_ipc: bool) -> None:
    """Warn once if `choice`, a `CollectivesLibrary` as a mapping, is a fallback."""
    if not choice or choice["library"] == "nccl" or choice["why"] in DELIBERATE_REASONS:
        return
    remedy = "fix this"
    if "share a GPU" in choice["why"]:
        remedy = "move each rank's model to its own GPU"
    path = f"MPI, which is usually much slower than {library_name()}"
    if has_ipc:
        path = f"IPC instead of {library_name()}"
    world.warn_once(
        f"collectives use {path}, "
        f'because {choice["why"]}: {remedy}, or pass collectives="mpi"'
    )


def warn_of_staged_windows(transport: Mapping[str, str]) -> None:
    """Warn once if the test of IPC has failed for a `GpuTransport`, as a mapping."""
    if failure := ipc_fallback.find_failure(transport["windows"], transport["why"]):
        explanation = ipc_fallback.explain_fallback(failure, "AD-PSGD and DASGD")
        world.warn_once(f'{explanation}, or pass transport="staged"')

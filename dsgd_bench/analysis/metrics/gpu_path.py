"""The path by which a run's vectors moved between GPUs, real or simulated."""

from collections.abc import Mapping

from dsgd_bench.analysis.metrics.run_record import RunMetrics

NCCL, GPU_AWARE, IPC, STAGED = PATHS = "nccl", "gpu-aware", "ipc", "staged"

MAX_MINOR_STAGING = 0.1
"""Fraction of a step above which staging is named as a cause."""


def find_gpu_path(run: RunMetrics) -> str | None:
    """Return one of `PATHS`; None without GPUs or traffic, or if it is unknown.

    A run that staged anything is `STAGED`, even if it also used another path.
    """
    transport, facts = _find_transport(run), run.trial.facts
    if transport is None or run.trial.ranks < 2:
        return None
    if run.times.staging_fraction:
        return STAGED
    if not (facts and facts.traffic):
        return None
    if facts.uses_windows:
        path = transport.get("windows")
    elif facts.traffic == "all-reduce" and has_nccl(run):
        path = NCCL
    else:
        path = transport.get("messages")
    return path if path in PATHS else None


def explain_staging(run: RunMetrics) -> str:
    """Return why a run on several nodes had no GPU-aware MPI, or ``""``."""
    transport, facts = _find_transport(run), run.trial.facts
    if (
        not (transport and facts and run.trial.nodes > 1)
        or find_gpu_path(run) != STAGED
    ):
        return ""
    if run.fabric == "virtual":
        return 'the machine file does not have gpu.transport = "gpu-aware"'
    key = "windows_why" if facts.uses_windows else "messages_why"
    return str(transport.get(key, ""))


def choose_loop_transport(run: RunMetrics) -> str:
    """Return the `transport` that gives a loop a run's path; "" if the default does."""
    transport, path = _find_transport(run) or {}, find_gpu_path(run)
    if path == GPU_AWARE:
        return path
    is_staged = run.trial.nodes == 1 and transport.get("windows") == path == STAGED
    return STAGED if is_staged and not transport.get("ipc_failure") else ""


def _find_transport(run: RunMetrics) -> Mapping[str, str] | None:
    if run.fabric != "virtual":
        transport = run.provenance.get("gpu_transport")
        return transport if isinstance(transport, Mapping) else None
    factors = run.trial.factors
    if not factors.get("network.staging.bandwidth"):
        return None
    path = factors.get("network.staging.transport", "auto")
    if path != STAGED and run.trial.nodes <= 1:
        path = IPC
    return dict.fromkeys(("windows", "messages"), STAGED if path == "auto" else path)


def has_nccl(run: RunMetrics) -> bool:
    """Return whether NCCL ran the collectives, as the simulator assumes."""
    libraries = {each.library for each in run.origin.gpu_libraries}
    return run.fabric == "virtual" or libraries == {NCCL}

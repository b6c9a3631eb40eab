"""The path by which a run's vectors moved between GPUs, real or simulated."""

from collections.abc import Mapping

from dsgd_bench.analysis.metrics.run_record import RunMetrics

NCCL, GPU_AWARE, IPC, STAGED = PATHS = "nccl", "gpu-aware", "ipc", "staged"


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


def _find_transport(run: RunMetrics) -> Mapping[str, str] | None:
    if run.fabric != "virtual":
        transport = run.provenance.get("gpu_transport")
        return transport if isinstance(transport, Mapping) else None
    if not run.trial.factors.get("network.staging.bandwidth"):
        return None
    return {"windows": STAGED if run.trial.nodes > 1 else IPC, "messages": STAGED}


def has_nccl(run: RunMetrics) -> bool:
    """Return whether NCCL ran the collectives, as the simulator assumes."""
    libraries = {each.library for each in run.origin.gpu_libraries}
    return run.fabric == "virtual" or libraries == {NCCL}

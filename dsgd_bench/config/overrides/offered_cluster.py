"""``NAME.cluster.toml``: the cluster that an offer has measured, beside ``NAME.py``.

The workload never reads the file, so no timing enters its hash. The file names no host
and is never copied; only its values leave the folder, as settings of simulated trials.
"""

import math
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Any, Literal

from msgspec import Struct, to_builtins

from dsgd_bench.config import sweep
from dsgd_bench.config.to_toml import format_value
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import files, formats, user_text
from dsgd_bench.plugins import loader
from dsgd_bench.spec import schema
from dsgd_bench.spec.network import NetworkSpec
from dsgd_bench.spec.ranges import PositiveInt, RankCount
from dsgd_bench.spec.trial import ComputeSpec, SlowdownSpec, Trial

SUFFIX = ".cluster.toml"

HEADING = "# Measured by Workload.offer(). simulate takes these study keys as defaults."

TABLES: schema.Keys = {
    "compute": (ComputeSpec, None),
    "network": (NetworkSpec, None),
    "slowdown": (SlowdownSpec, None),
}

TOLERANCE, NOISY_FACTOR, VARIATION_TOLERANCE = 0.1, 4, 0.15
"""A new measurement replaces the stored one if a value moves by this share, a latency
or a minor cost by this factor, or the coefficient of variation by this amount."""


class TimedJob(Struct, frozen=True, forbid_unknown_fields=True):
    """The device, the samples per gradient and the nodes of the job that was timed."""

    device: Literal["cpu", "cuda"]
    batch: PositiveInt
    nodes: RankCount


class OfferedCluster(Struct, frozen=True):
    """A measurement: the job, and the study keys that imitate it, by dotted name."""

    job: TimedJob
    keys: dict[str, Any]


def flatten(tables: sweep.Table) -> dict[str, Any]:
    """Return the values of nested tables by their dotted keys."""
    return {".".join(path): value for path, value in sweep.leaves(tables)}


def locate(workload: str) -> Path:
    """Return the place of the file for a workload's pinned name."""
    return Path(loader.location_of(workload).removesuffix(".py") + SUFFIX)


def read(path: Path) -> OfferedCluster | None:
    """Return the measurement in a file; None if there is no such file.

    Raises
    ------
    ConfigError
        If the file is invalid, or has a newer format.
    """
    if not user_text.exists(path):
        return None
    remedy = "offer the job again"
    try:
        tables = user_text.parse_toml(user_text.read(path))
    except ConfigError as error:
        raise ConfigError(f"{path} {error}; correct it, or {remedy}") from None
    formats.OFFERED_CLUSTER.check(tables.pop(formats.KEY, None), path)
    try:
        job = schema.read_value(tables.pop("job", {}), TimedJob, "job")
        keys = flatten(tables)
        given = {key: x for key, x in keys.items() if key != "network.preset"}
        schema.read_table(sweep.override({}, given), TABLES, "")
    except ConfigError as error:
        raise ConfigError(f"{path}: {error}, or {remedy}") from None
    return OfferedCluster(job, keys)


def find_for(trial: Trial) -> OfferedCluster | None:
    """Return the measurement of a trial's workload; a run needs none, so none fails."""
    workload = trial.problem.settings.get("workload")
    if isinstance(workload, str) and loader.is_trusted(workload):
        with suppress(ConfigError):
            return read(locate(workload))
    return None


def find_gradient_seconds(trial: Trial) -> float | None:
    """Return the seconds of a trial's gradient, if an offer timed it on that device."""
    offered = None if trial.compute.seconds or trial.network else find_for(trial)
    if not offered or offered.job.device != trial.compute.device:
        return None
    seconds: float = offered.keys.get("compute.seconds", 0.0)
    return seconds * trial.rank_batch / offered.job.batch or None


def store(path: Path, new: OfferedCluster, minor: Collection[str] = ()) -> None:
    """Write a measurement, but keep a similar one, whose simulated trials stay valid.

    The `minor` keys describe costs that are a small part of a step.
    """
    with suppress(ConfigError):
        old = read(path)
        if old and old.job == new.job and _is_similar(old.keys, new.keys, minor):
            return
    values = {formats.KEY: formats.OFFERED_CLUSTER.version, "job": to_builtins(new.job)}
    lines = [f"{key} = {format_value(x)}" for key, x in (values | new.keys).items()]
    files.write_text(path, "\n".join([HEADING, *lines, ""]))


def _is_similar(old: sweep.Table, new: sweep.Table, minor: Collection[str]) -> bool:
    for key in (old.keys() | new.keys()) - {"compute.distribution"}:
        before, after = old.get(key, 0.0), new.get(key, 0.0)
        if key == "compute.variation":
            is_close = abs(before - after) <= VARIATION_TOLERANCE
        elif isinstance(after, float) and isinstance(before, int | float):
            is_noisy = key in minor or key.endswith(".latency")
            tolerance = 1 - 1 / NOISY_FACTOR if is_noisy else TOLERANCE
            is_close = math.isclose(before, after, rel_tol=tolerance)
        else:
            is_close = before == after
        if not is_close:
            return False
    return True

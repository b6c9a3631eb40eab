"""The choice of buckets, with which a loop's all-reduce overlaps the backward pass."""

from dataclasses import replace

from dsgd_bench import arrays
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.arrays import Array
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.codecs import codec_settings, compressed_fraction
from dsgd_bench.pytorch.behavior import Behavior
from dsgd_bench.pytorch.elementwise import ELEMENTWISE_CODECS
from dsgd_bench.pytorch.settings import LoopSettings
from dsgd_bench.spec.trial import AlgorithmSpec

MIN_BUCKET_BYTES, MAX_BUCKETS = 2**17, 32
"""Limits of the buckets that the loop chooses. The last one is never overlapped."""


def _bucketed_form(settings: LoopSettings) -> Algorithm | None:
    """Return the built-in algorithm that takes the same steps in buckets, if any."""
    algorithm = settings.algorithm
    if "identical" not in algorithm.traits or Behavior.of(settings).is_plugin:
        return None
    if "buckets" in algorithm.settings:
        return algorithm
    for form in (ALGORITHMS[name] for name in ALGORITHMS):
        if form.overlapped_form_of == algorithm.name and "buckets" in form.settings:
            return form
    return None


def _has_buckets(settings: LoopSettings) -> bool:
    values = settings.spec.settings
    return bool(values.get("buckets")) or "bucket_bytes" in values


def _obstacle(settings: LoopSettings) -> str:
    """Return why the algorithm cannot run in buckets; empty if it can."""
    values = settings.spec.settings
    if _bucketed_form(settings) is None:
        return (
            f"{settings.spec.kind} does not average the gradient in buckets: remove "
            "the argument"
        )
    codec = codec_settings(values)[0] if "codec" in values else "none"
    if not (codec in ELEMENTWISE_CODECS or _has_buckets(settings)):
        return (
            f"the codec {codec} gives other results in buckets: choose their number, "
            "as in buckets=16"
        )
    return ""


def check_overlap(settings: LoopSettings) -> None:
    """Raise `ConfigError` if overlap is requested where there is none to be had."""
    has_group = settings.ranks_per_worker > 1 and not settings.is_sharded
    if settings.overlap_backward and not has_group and (reason := _obstacle(settings)):
        raise ConfigError(f"overlap_backward is True, but {reason}")


def in_buckets(
    settings: LoopSettings, x: Array, *, spans_nodes: bool
) -> LoopSettings | None:
    """Return the settings with which the model `x` overlaps, or None if it does not.

    Within a node the CPUs themselves do the all-reduce, so there is nothing to gain.
    """
    wanted, form = settings.overlap_backward, _bucketed_form(settings)
    is_useful = spans_nodes and not arrays.on_gpu(x)
    if form is None or _obstacle(settings) or x.size < 2:
        return None
    if not (is_useful if wanted is None else wanted):
        return None
    if _has_buckets(settings):
        return settings
    values, nbytes = settings.spec.settings, float(x.nbytes)
    if "codec" in values:
        nbytes *= compressed_fraction(*codec_settings(values), x.dtype.name)
    buckets = min(int(nbytes // MIN_BUCKET_BYTES), MAX_BUCKETS)
    if buckets < 2 and not wanted:
        return None
    values = {**values, "buckets": max(buckets, 2)}
    return replace(settings, spec=AlgorithmSpec(form.name, values))

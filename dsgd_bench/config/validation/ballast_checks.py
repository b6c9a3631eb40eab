"""Validation of ``compute.parameters``: the settings that ballast would falsify."""

from collections.abc import Iterator

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.plugins import loader
from dsgd_bench.spec.trial import Trial

COMPRESSION_SETTINGS = ("density", "r", "word")
"""Settings that mark a built-in algorithm as compressing although it has no codec."""

ELEMENTWISE_CODECS = ("none", "fp16", "bfloat16")
"""Codecs whose result for one element does not depend on the others."""


def rules(trial: Trial) -> Iterator[tuple[object, str]]:
    """Yield (violated, error message) pairs."""
    if not trial.compute.parameters:
        return
    yield (
        trial.compute.mode == "measured",
        "compute.parameters (--parameters) needs the gradient time of the emulated "
        "model: add --gradient-time, or set compute.mode to emulated with "
        "compute.seconds",
    )
    kind = trial.algorithm.kind
    yield (
        loader.is_pinned(kind) and not ALGORITHMS[kind].elementwise,
        f"{kind} does not declare Facts(elementwise=True), so padding the model with "
        "zeros could falsify it: declare that if it neither compresses nor uses the "
        "vector's length or layers, or remove compute.parameters (--parameters)",
    )
    yield (
        _compresses(trial),
        "compute.parameters (--parameters) pads the model with zeros, which would "
        f"falsify the compression of {kind}: remove one of them. "
        "An algorithm without compression can send 16 bits with "
        'algorithm.communication_dtype = "bfloat16"',
    )
    yield (
        trial.network and trial.network.wire_bytes,
        "compute.parameters (--parameters) and network.wire_bytes both give the size "
        "of the messages: remove one of them",
    )
    yield (
        trial.benchmark,
        "compute.parameters does not apply to the standard benchmark, which trains no "
        "model: use --parameters",
    )


def _compresses(trial: Trial) -> bool:
    settings = trial.algorithm.settings
    if "codec" in settings:
        return settings["codec"] not in ELEMENTWISE_CODECS
    if loader.is_pinned(trial.algorithm.kind):  # its other settings may mean anything
        return False
    return any(name in settings for name in COMPRESSION_SETTINGS)

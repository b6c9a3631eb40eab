"""Advice for diverged runs: causes other than the learning rate come first."""

from collections.abc import Mapping
from typing import Any

LOWER_LR = "optimizer.lr for all algorithms."

SPARSE_OR_SIGN_CODECS = ("sign", "top", "stride")


def divergence_advice(settings: Mapping[str, Any]) -> str:
    """Return advice for a diverged run, based on its algorithm settings."""
    if cause := _compression_cause(settings):
        return f"{cause} If it still diverges, lower {LOWER_LR}"
    return f"Lower {LOWER_LR}"


def _compression_cause(settings: Mapping[str, Any]) -> str:
    """Return advice if compression can explain the divergence, otherwise ``""``."""
    codec = settings.get("codec")
    if codec == "half":
        return (
            "The codec half (fp16) overflows above 65,504, whatever the learning rate:"
            ' set algorithm.codec = "bfloat16", or normalize the data.'
        )
    if "gamma" in settings and codec in SPARSE_OR_SIGN_CODECS:
        return (
            "Compressed gossip is unstable if its consensus step size is too large:"
            " lower algorithm.gamma."
        )
    if "theta" in settings:
        return (
            "Models that differ by more than algorithm.theta drift further apart:"
            " increase algorithm.theta."
        )
    if settings.get("feedback") is False and codec in SPARSE_OR_SIGN_CODECS:
        return (
            f"The codec {codec} may not converge without error feedback: set"
            " algorithm.feedback = true."
        )
    return ""

"""The setting ``communication_dtype``: the number format on the wire.

It is among a trial's algorithm settings only if it selects 16 bits, and generators do
not receive it; see `Algorithm.start`.
"""

from collections.abc import Mapping
from typing import Any, Literal

KEY = "communication_dtype"

CommunicationDtype = Literal["float32", "bfloat16", "float16"]

FULL_PRECISION = "float32"
"""The default, with which vectors travel as they are, even those of float64."""

DDP_FIRST_BUCKET_BYTES, DDP_BUCKET_BYTES = 2**20, 25 * 2**20
"""The default sizes of DDP's first bucket, and of each later one."""

CODEC_ONLY = ("int4", "sign", "topk", "stride")
"""The formats that only the setting ``codec`` offers."""


def codec_advice(key: str, value: object) -> str:
    """Return the end of an error message if a codec was given as this setting."""
    if not (key.endswith(KEY) and isinstance(value, str) and value in CODEC_ONLY):
        return ""
    return f": use codec={value!r} instead, with an algorithm that has this setting"


def sixteen_bit_dtype(settings: Mapping[str, Any]) -> str:
    """Return the 16-bit format in an algorithm's settings; empty if there is none."""
    dtype = settings.get(KEY)
    return str(dtype) if dtype in ("bfloat16", "float16") else ""


def sent_fraction(settings: Mapping[str, Any], dtype: str) -> float:
    """Return the bytes on the wire per byte of a model of `dtype`."""
    if not sixteen_bit_dtype(settings):
        return 1.0
    return 0.25 if dtype == "float64" else 0.5

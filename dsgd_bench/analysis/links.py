"""Link bandwidths of a run; defined in `dsgd_bench.host.links`."""

from dsgd_bench.host.links import (
    BITS,
    FRAME_HEADER,
    PREFIXES,
    TCP_HEADERS,
    Floats,
    Links,
    payload,
)

__all__ = [
    "BITS",
    "FRAME_HEADER",
    "PREFIXES",
    "TCP_HEADERS",
    "Floats",
    "Links",
    "payload",
]

"""Attribution of the traffic between hosts to RDMA or to the kernel's TCP.

The counters belong to whole hosts, so they include file systems and other jobs. A
network is therefore named only if its counters alone account for the payload.
"""

import math
from collections.abc import Mapping, Sequence
from typing import NamedTuple

KERNEL_BYTES, RDMA_BYTES, RDMA_PACKETS = PATH_COUNTERS = (
    "kernel_bytes_out",
    "rdma_bytes_out",
    "rdma_packets_out",
)
"""Names of the counters, which are also trace variables."""

RDMA, TCP = "RDMA", "TCP"

MAX_PACKET_BYTES = 4096
"""The largest MTU of InfiniBand and RoCE."""

MIN_PAYLOAD_BYTES = 2**18
"""Payload below which the traffic does not stand out from that of an idle host."""

MIN_RATIO, MAX_TCP_RATIO = 0.5, 10.0
"""Counted bytes per byte of payload with which a network can have carried it. Far more
TCP traffic has another source, and may hide a network that has no counters."""

UNUSED_RDMA_REMEDY = (
    "install the NIC's verbs driver (ibv_devinfo must list the port), check UCX_TLS "
    "and FI_PROVIDER, or use the site's MPI library"
)


class NetworkUse(NamedTuple):
    """The network of a payload, if known, and whether an RDMA port was left idle."""

    name: str | None = None
    has_unused_rdma: bool = False


def identify_network(
    hosts: Sequence[Mapping[str, float]], payload_bytes: float
) -> NetworkUse:
    """Return the network, given the increase of each host's `PATH_COUNTERS`."""
    if payload_bytes < MIN_PAYLOAD_BYTES:
        return NetworkUse()

    def known(name: str) -> list[float]:
        return [host[name] for host in hosts if math.isfinite(host[name])]

    rdma = known(RDMA_BYTES) + [MAX_PACKET_BYTES * n for n in known(RDMA_PACKETS)]
    kernel_ratio = sum(known(KERNEL_BYTES)) / payload_bytes
    if sum(rdma) / payload_bytes >= MIN_RATIO:
        return NetworkUse(RDMA if kernel_ratio < MIN_RATIO else None)
    is_tcp = MIN_RATIO <= kernel_ratio <= MAX_TCP_RATIO
    return NetworkUse(TCP if is_tcp else None, has_unused_rdma=bool(rdma))

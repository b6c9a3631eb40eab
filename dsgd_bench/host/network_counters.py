"""Byte counters of this host's network devices, read from ``/sys`` (Linux only).

They are an independent check of the traffic recorded in a trace: every byte sent
between ranks on different hosts must appear in some device's counter.
"""

import math
from pathlib import Path

from dsgd_bench.host.counters import read_counter, read_text
from dsgd_bench.host.network_paths import KERNEL_BYTES, RDMA_BYTES, RDMA_PACKETS

DEVICES = Path("/sys/class/net")
ADAPTERS = Path("/sys/class/infiniband")

LOOPBACK = "lo"
INFINIBAND = "32"
"""The kernel's number for InfiniBand in a device's ``type`` (ARPHRD_INFINIBAND)."""

LANES = 4
"""InfiniBand port counters are in units of four bytes, one per lane of a 4x link."""


def read(devices: Path = DEVICES, adapters: Path = ADAPTERS) -> tuple[float, float]:
    """Return the bytes that this host has sent and received since boot.

    All ranks on a host read the same counters. Only physical devices are counted,
    because bridges and bonds would count their members' bytes again. If there are none
    (virtual machines, containers, emulated hosts), all devices except loopback are
    counted. InfiniBand ports are added, because their transfers bypass the kernel.
    IPoIB devices are then skipped, as the port counters already include their traffic.

    Returns
    -------
    tuple of float
        Bytes sent and received; NaN if the counters are unavailable.
    """
    ports = sorted(adapters.glob("*/ports/*/counters"))
    interfaces = [
        path
        for path in _list_interfaces(devices)
        if not (ports and read_text(path / "type") == INFINIBAND)
    ]
    if not interfaces and not ports:
        return math.nan, math.nan
    sent = sum(read_counter(path / "statistics/tx_bytes") for path in interfaces)
    received = sum(read_counter(path / "statistics/rx_bytes") for path in interfaces)
    sent += LANES * sum(read_counter(port / "port_xmit_data") for port in ports)
    received += LANES * sum(read_counter(port / "port_rcv_data") for port in ports)
    return sent, received


def read_paths(devices: Path = DEVICES, adapters: Path = ADAPTERS) -> dict[str, float]:
    """Return the `network_paths.PATH_COUNTERS` since boot; NaN for missing ones.

    IPoIB counts as the kernel's traffic. Only active RDMA ports count, and packets only
    for those that have no byte counter, such as Soft-RoCE.
    """
    kernel, ipoib_bytes = [], 0.0
    for path in _list_interfaces(devices):
        kernel.append(read_counter(path / "statistics/tx_bytes"))
        if read_text(path / "type") == INFINIBAND:
            ipoib_bytes += kernel[-1]
    nbytes, packets = [], []
    for port in list_active_ports(adapters):
        if (counter := port / "counters/port_xmit_data").exists():
            nbytes.append(LANES * read_counter(counter))
        elif (counter := port / "hw_counters/tx_bytes").exists():
            nbytes.append(read_counter(counter))
        else:
            packets.append(read_counter(port / "hw_counters/sent_pkts"))
    # Slingshot has no such counters, and would make any other port look neglected.
    if adapters.with_name("cxi").exists():
        nbytes, packets = [], []
    return {
        KERNEL_BYTES: sum(kernel) if kernel else math.nan,
        RDMA_BYTES: sum(nbytes) - ipoib_bytes if nbytes else math.nan,
        RDMA_PACKETS: sum(packets) if packets else math.nan,
    }


def list_active_ports(adapters: Path = ADAPTERS) -> list[Path]:
    """Return the folders of this host's RDMA ports whose links are up."""
    ports = sorted(adapters.glob("*/ports/*"))
    return [port for port in ports if read_text(port / "state").endswith(": ACTIVE")]


def _list_interfaces(devices: Path) -> list[Path]:
    candidates = [path for path in sorted(devices.glob("*")) if path.name != LOOPBACK]
    physical = [path for path in candidates if (path / "device").exists()]
    # bonding_masters and the like are files
    return [path for path in physical or candidates if (path / "statistics").exists()]

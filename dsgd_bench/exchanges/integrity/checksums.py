"""Checksums of vectors that one rank writes, and that exactly one rank reads.

Over all ranks, the checksums of the vectors written and read have the same sum. They
cover bits and not values, so rounding, 16-bit formats and NaN need no tolerance.
"""

from zlib import crc32

import numpy as np

from dsgd_bench.arrays import Array, to_host
from dsgd_bench.exchanges.wire_format import sixteen_bit
from dsgd_bench.fabric.base import Fabric


def compare_checksums(fabric: Fabric, written: int, read: int) -> None:
    """Record whether all ranks together have read what they wrote; collective."""
    difference = fabric.agree(written - read, sum)
    fabric.ledger.record_transfer_check(is_intact=difference == 0)


class MessageChecksums:
    """Checksums of a rank's messages, each of which starts with a model-sized vector.

    One thread may send while another receives. Without a sample, nothing is recorded.
    """

    def __init__(self, fabric: Fabric) -> None:
        self._fabric, self._sample = fabric, fabric.ledger.checked_elements
        self._is_encoded = sixteen_bit(fabric) is not None
        self._sent = self._received = 0

    def record_sent(self, message: Array) -> None:
        """Add a message that is about to be sent to one rank."""
        if self._sample is not None:
            self._sent += self._checksum(message)

    def record_received(self, message: Array) -> None:
        """Add a message that has arrived."""
        if self._sample is not None:
            self._received += self._checksum(message)

    def _checksum(self, message: Array) -> int:
        elements = message.view(np.uint16) if self._is_encoded else message
        return crc32(to_host(elements[self._sample].copy()).tobytes())

    def compare(self) -> None:
        """Compare the sums, once no message is in flight; collective."""
        if self._sample is not None:
            compare_checksums(self._fabric, self._sent, self._received)

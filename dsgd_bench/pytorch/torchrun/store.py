"""A client of torchrun's key-value store that does not import PyTorch.

The import would cost every rank's PMI server seconds and hundreds of megabytes. The
requests are those of ``torch/csrc/distributed/c10d/TCPStoreBackend.hpp``.
"""

import socket
import struct

VALIDATE, SET, GET, ADD, CHECK = 0, 1, 3, 4, 5
MAGIC_NUMBER = 0x3C85F7CE
READY = b"\0"

KEY_PREFIX = "dsgd_bench/"


class StoreClient:
    """A connection to a ``TCPStore``; `OSError` reports its loss, or `timeout`."""

    def __init__(self, host: str, port: int, timeout: float) -> None:
        self._socket = socket.create_connection((host, port), timeout)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket.sendall(struct.pack("=BI", VALIDATE, MAGIC_NUMBER))

    def set_timeout(self, seconds: float) -> None:
        """Change the time after which a store that does not answer counts as lost."""
        self._socket.settimeout(seconds)

    def set(self, key: str, value: str) -> None:
        """Store a value; it is visible to others once a later request has returned."""
        self._socket.sendall(bytes([SET]) + _key(key) + _text(value))

    def get(self, key: str) -> str | None:
        """Return a key's value, or None if it has none yet."""
        self._socket.sendall(struct.pack("=BQ", CHECK, 1) + _key(key))
        if self._receive(1) != READY:
            return None
        self._socket.sendall(bytes([GET]) + _key(key))
        (size,) = struct.unpack("=Q", self._receive(8))
        return self._receive(size).decode()

    def add(self, key: str, amount: int) -> int:
        """Add to a counter that starts at 0, and return the sum."""
        self._socket.sendall(bytes([ADD]) + _key(key) + struct.pack("=q", amount))
        return int(struct.unpack("=q", self._receive(8))[0])

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()

    def _receive(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            if not (part := self._socket.recv(min(size - len(data), 2**16))):
                raise ConnectionError("the connection was closed")
            data += part
        return data


def _key(key: str) -> bytes:
    return _text(KEY_PREFIX + key)


def _text(text: str) -> bytes:
    data = text.encode()
    return struct.pack("=Q", len(data)) + data

"""Small heat map of when each worker was blocked, encoded as a PNG data URI.

Each pixel is one time slice of one worker, and the browser scales the image up. A page
can therefore embed hundreds of heat maps at little cost, and without matplotlib.
"""

import base64
import struct
import zlib

import numpy as np

from dsgd_bench.report.figures.style import HEAT

TALLEST = 64
"""Maximum number of pixel rows; with more workers, adjacent workers share a row."""
LEVELS = 32
"""Number of colors in the scale; an extra transparent one marks finished workers."""


def address(shares: np.ndarray) -> str:
    """Return a PNG data URI for `BlockedMap.shares`, of shape (workers, slices)."""
    if len(shares) > TALLEST:  # average each group's workers that are still running
        known = np.isfinite(shares)
        firsts = np.linspace(0, len(shares), TALLEST, endpoint=False, dtype=int)
        sums = np.add.reduceat(np.where(known, shares, 0.0), firsts)
        counts = np.add.reduceat(known, firsts, dtype=int)
        shares = np.where(counts, sums / np.maximum(counts, 1), np.nan)
    levels = np.nan_to_num(1.0 + shares * (LEVELS - 1), nan=0.0)
    content = _png(np.rint(levels).astype(np.uint8))
    return f"data:image/png;base64,{base64.b64encode(content).decode()}"


def _png(levels: np.ndarray) -> bytes:
    """Encode an array of palette indices as a PNG; index 0 is transparent."""
    height, width = levels.shape
    unfiltered = np.insert(levels, 0, 0, axis=1)  # filter type 0 starts each scanline
    chunks = {
        b"IHDR": struct.pack(">2I5B", width, height, 8, 3, 0, 0, 0),
        b"PLTE": _palette().tobytes(),
        b"tRNS": b"\0",
        b"IDAT": zlib.compress(unfiltered.tobytes(), 9),
        b"IEND": b"",
    }
    return b"\x89PNG\r\n\x1a\n" + b"".join(
        struct.pack(">I", len(data)) + kind + data + _checksum(kind + data)
        for kind, data in chunks.items()
    )


def _checksum(content: bytes) -> bytes:
    return struct.pack(">I", zlib.crc32(content))


def _palette() -> np.ndarray:
    """Return the RGB palette interpolated from `HEAT`, shape (1 + LEVELS, 3)."""
    known = np.array([[*bytes.fromhex(color[1:])] for color in HEAT], dtype=float)
    places = np.linspace(0, len(known) - 1, LEVELS)
    colors = [np.interp(places, range(len(known)), part) for part in known.T]
    return np.insert(np.rint(colors).astype(np.uint8).T, 0, 0, axis=0)

"""Small heat map of when each worker was blocked, encoded as a PNG data URI.

Each pixel is one time slice of one worker, and the browser scales the image up. A page
can therefore embed hundreds of heat maps at little cost, and without matplotlib.
"""

import base64
import struct
import zlib

import numpy as np

from dsgd_bench.report.figures.style import HEAT_COLORS

MAX_ROWS = 64
"""Maximum number of pixel rows; with more workers, adjacent workers share a row."""
COLOR_LEVELS = 32
"""Number of colors in the scale; an extra transparent one marks finished workers."""


def to_data_uri(fractions: np.ndarray) -> str:
    """Return a PNG data URI for `BlockedMap.shares`, of shape (workers, slices)."""
    if len(fractions) > MAX_ROWS:  # average each group's workers that are still running
        running = np.isfinite(fractions)
        group_starts = np.linspace(
            0, len(fractions), MAX_ROWS, endpoint=False, dtype=int
        )
        sums = np.add.reduceat(np.where(running, fractions, 0.0), group_starts)
        counts = np.add.reduceat(running, group_starts, dtype=int)
        fractions = np.where(counts, sums / np.maximum(counts, 1), np.nan)
    levels = np.nan_to_num(1.0 + fractions * (COLOR_LEVELS - 1), nan=0.0)
    content = _encode_png(np.rint(levels).astype(np.uint8))
    return f"data:image/png;base64,{base64.b64encode(content).decode()}"


def _encode_png(levels: np.ndarray) -> bytes:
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
    content = b"\x89PNG\r\n\x1a\n"
    for kind, data in chunks.items():
        checksum = struct.pack(">I", zlib.crc32(kind + data))
        content += struct.pack(">I", len(data)) + kind + data + checksum
    return content


def _palette() -> np.ndarray:
    """Return the RGB palette interpolated from `HEAT_COLORS`, shape (1 + LEVELS, 3)."""
    stops = np.array(
        [[*bytes.fromhex(color[1:])] for color in HEAT_COLORS], dtype=float
    )
    positions = np.linspace(0, len(stops) - 1, COLOR_LEVELS)
    colors = [np.interp(positions, range(len(stops)), channel) for channel in stops.T]
    return np.insert(np.rint(colors).astype(np.uint8).T, 0, 0, axis=0)

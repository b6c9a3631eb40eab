"""Readers for single-value kernel files, such as the counters in sysfs."""

import math
from pathlib import Path


def read_counter(path: Path) -> float:
    """Return the counter in a file; NaN if it cannot be read."""
    content = read_text(path)
    return float(content) if content.isdigit() else math.nan


def read_text(path: Path) -> str:
    """Return the stripped content of a file; empty if it cannot be read."""
    try:
        return path.read_text(encoding="utf-8", errors="replace").strip()
    except OSError:
        return ""

"""Readers for single-value kernel files, such as the counters in sysfs."""

import math
from pathlib import Path


def number(path: Path) -> float:
    """Return the counter in a file; NaN if it cannot be read."""
    found = text(path)
    return float(found) if found.isdigit() else math.nan


def text(path: Path) -> str:
    """Return the stripped content of a file; empty if it cannot be read."""
    try:
        return path.read_text(encoding="utf-8", errors="replace").strip()
    except OSError:
        return ""

"""Caches that a workload keeps in its data folder, which are not part of the input.

A file that appears while a workload is built is a cache, unless it is edited later.
Such files are listed in `RECORD_FILE` in the data folder, so that all processes and
later commands agree on the folder's hash.
"""

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

RECORD_FILE = ".dsgd-bench-caches"
"""One JSON line for each cache: its path in the folder, and its signature."""

KNOWN_CACHE = re.compile(r"cache-[0-9a-f]{16}(_\d+_of_\d+)?\.arrow")
"""The files in which Hugging Face's data sets keep the results of ``map``."""


def read(folder: Path) -> dict[Path, set[str]]:
    """Return the signatures that a folder's caches have had, by their paths."""
    signatures: dict[Path, set[str]] = {}
    with suppress(OSError):
        for line in (folder / RECORD_FILE).read_bytes().splitlines():
            with suppress(ValueError, TypeError):  # a write may have been cut short
                name, signature = json.loads(line)
                signatures.setdefault(folder / name, set()).add(signature)
    return signatures


def add(folder: Path, signatures: Mapping[Path, str]) -> None:
    """Record caches; a folder that is not writable keeps them as data."""
    lines = [
        json.dumps([str(file.relative_to(folder)), signature]) + "\n"
        for file, signature in signatures.items()
    ]
    if lines:
        with suppress(OSError), (folder / RECORD_FILE).open("ab") as record:
            record.write("".join(lines).encode())

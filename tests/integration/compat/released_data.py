"""Access to the recorded names and stored data in ``data/``."""

import json
import tarfile
from pathlib import Path

DATA = Path(__file__).parent / "data"

NAMES = {
    path.stem: json.loads(path.read_text()) for path in sorted(DATA.glob("*.json"))
}
"""Release -> section -> its recorded names."""

RELEASES = list(NAMES)

TRACE_FORMATS = {
    "bed294d": 1,
    "c657450": 2,
    "cf87a62": 3,
    "288c5a4": 4,
    "48b5b2f": 5,
    "7b79480": 6,
    "6e5ccbf": 7,
    "fbbef06": 8,
    "51861d0": 9,
}
CHECKPOINT_FORMATS = {"cf87a62": 1, "fbbef06": 2, "51861d0": 3}

RAISED_RULES = {"malenia": 1, "osgp": 1, "powersgd": 1, "rennala": 1, "swift": 1}
"""Algorithms whose method has changed since the releases -> the released rule."""


def unpack(version, folder):
    """Unpack the data that `version` has written into `folder`, and return it."""
    with tarfile.open(DATA / f"{version}.tar.xz") as archive:
        archive.extractall(folder, filter="data")
    return folder

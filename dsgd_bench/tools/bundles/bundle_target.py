"""Protection of the file that has the name of a new bundle.

A bundle replaces an earlier one only if it has all of its traces. Otherwise the earlier
one is renamed, as in ``smoke.1.tar.gz``. Any other file is never overwritten.
"""

import itertools
import os
from collections.abc import Collection
from pathlib import Path

from dsgd_bench.errors import ConfigError
from dsgd_bench.io.trial_folder import TRACE
from dsgd_bench.tools.bundles.bundle_unpacking import read_checksums


def list_earlier_traces(out: Path) -> set[str]:
    """Return the checksums of the traces in the bundle `out`, if it exists.

    Raises
    ------
    ConfigError
        If `out` is a file with any other content.
    """
    if not out.is_file() or not out.stat().st_size:
        return set()
    checksums = read_checksums(out)
    if not any(name.startswith("results/") for name in checksums):
        raise ConfigError(
            f"{out} exists and is not a bundle: remove it, or choose another file with "
            "--out"
        )
    return {digest for name, digest in checksums.items() if Path(name).name == TRACE}


def keep_earlier(out: Path, checksums: Collection[str]) -> Path | None:
    """Rename a bundle that has traces without these checksums; return its new path."""
    if list_earlier_traces(out).issubset(checksums):
        return None
    if out.is_symlink():
        out = out.resolve()
    suffix = ".tar.gz" if out.name.endswith(".tar.gz") else out.suffix
    stem = out.name.removesuffix(suffix)
    names = (out.with_name(f"{stem}.{n}{suffix}") for n in itertools.count(1))
    return out.rename(next(path for path in names if not os.path.lexists(path)))

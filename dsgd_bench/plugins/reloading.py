"""Eviction of edited modules from `sys.modules`, for long-lived Python sessions."""

import importlib.util
import os
import sys
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from dsgd_bench.plugins.dependencies import locate, module_hash

_hashes: dict[str, str] = {}
"""Module name -> hash of the source that an import of it returns in this process."""


def evict_edited(modules: Mapping[str, Path]) -> None:
    """Ensure that the next import of these modules runs their current source.

    If one was edited, all of them are evicted with their packages, because they hold
    references to each other. Otherwise they are left alone and keep their state.
    """
    modules = {name: x for name, x in modules.items() if not _is_namesake(name, x)}
    current = {name: module_hash(path) for name, path in modules.items()}
    edited = [
        name for name in current if _is_edited(name, modules[name], current[name])
    ]
    _hashes.update(current)
    if not edited:
        return
    for name in edited:
        # Bytecode is validated by size and whole seconds, which a quick edit can keep.
        with suppress(OSError, NotImplementedError):
            Path(importlib.util.cache_from_source(str(modules[name]))).unlink()
    evict(current)


def evict(names: Iterable[str]) -> None:
    """Remove the packages of these modules from `sys.modules`."""
    packages = {name.partition(".")[0] for name in names}
    for name in list(sys.modules):
        if name.partition(".")[0] in packages:
            del sys.modules[name]


def note_loaded(name: str, path: Path) -> None:
    """Record that this process is importing a module's current source."""
    _hashes[name] = module_hash(path)


def _is_namesake(name: str, path: Path) -> bool:
    """Return whether the process has loaded another package under a module's name."""
    package = sys.modules.get(name.partition(".")[0])
    if package is None:
        return False
    places = locate(getattr(package, "__spec__", None))
    roots = (place.removesuffix("/__init__.py") for place in places)
    return not any(path.resolve().is_relative_to(root) for root in roots)


def _is_edited(name: str, path: Path, current_hash: str) -> bool:
    if name in _hashes:
        return _hashes[name] != current_hash
    if name not in sys.modules:
        return False
    try:  # imported by the session itself, at an unknown time
        return path.stat().st_ctime > _process_start_time()
    except OSError:
        return True


def _process_start_time() -> float:
    """Return when this process started, in Unix time; 0 if unknown."""
    try:
        fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
        since_boot = int(fields[19]) / os.sysconf("SC_CLK_TCK")
        return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) + since_boot
    except (OSError, ValueError, IndexError, AttributeError):
        return 0.0

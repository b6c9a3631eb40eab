"""Pinning of the modules that a user's problem loads without an import statement.

Hydra, registries and additions to `sys.path` hide modules from a scan of the source.
So each problem is built once when its study is read. Other plug-ins contribute the
modules that their import has loaded.
"""

import gc
from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from dsgd_bench import problems
from dsgd_bench.config.inputs import watch_directories
from dsgd_bench.config.sweep import Table
from dsgd_bench.errors import DsgdError
from dsgd_bench.plugins import loader, opened_files
from dsgd_bench.problems.base import WorkloadSettings, extras_of
from dsgd_bench.problems.usage import Usage
from dsgd_bench.spec.trial import Trial


def pin_loaded_modules(
    tables: Table, trials: Iterable[Trial], *, are_built: bool = False
) -> Table:
    """Return a study's tables, with hashes that cover what its problems load.

    The tables themselves are returned if their hashes already do. With `are_built`, the
    caller has passed the trials to `build`.
    """
    built: dict[str, set[bytes]] = defaultdict(set)
    for trial in trials:
        for digest in trial.sources:
            key = _identify_build(trial, digest)
            if loader.needs_build(digest, key) and key not in built[digest]:
                built[digest].add(key)
                if key and not are_built:
                    with suppress(DsgdError):  # building it for its use reports that
                        build(trial)
    renamed = {}
    for digest, keys in built.items():
        if (complete := loader.add_built_modules(digest, keys)) != digest:
            renamed[digest] = complete
    return _rename(tables, renamed) if renamed else tables


def _identify_build(trial: Trial, digest: str) -> bytes:
    """Return a problem without a plug-in's hash; empty if it does not use that."""
    text = msgspec.json.encode((trial.problem.kind, trial.problem.settings))
    pinned = f"@{digest}".encode()
    return text.replace(pinned, b"") if pinned in text else b""


def build(trial: Trial) -> WorkloadSettings:
    """Build a trial's problem without running it; return its workload's settings."""
    watch_directories(trial)
    make = partial(problems.make, usage=Usage(runs=False, trains=False))
    try:
        with opened_files.observe(opened_files.of_problem(trial)):
            return extras_of(make(trial.problem, trial.seed)).workload_settings
    finally:
        if trial.problem.kind == "torch":
            gc.collect()  # frees the model


def _rename(value: Any, digests: Mapping[str, str]) -> Any:
    """Return nested tables in which the pinned names have other hashes."""
    if isinstance(value, dict):
        return {key: _rename(item, digests) for key, item in value.items()}
    if isinstance(value, list):
        return [_rename(item, digests) for item in value]
    if isinstance(value, str):
        for old, new in digests.items():
            value = value.replace(f"@{old}", f"@{new}")
    return value

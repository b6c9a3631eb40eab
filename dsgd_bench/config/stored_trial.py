"""The reader of stored trials, after which all code sees only the current format."""

import json
from collections.abc import Mapping
from typing import Any

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.plugins import loader
from dsgd_bench.spec.trial import Trial


def read_stored_trial(stored: str | bytes | Mapping[str, Any] | Trial) -> Trial:
    """Return a trial of any release, with its settings under their current names.

    `stored` is the trial's JSON, its table, or the trial as decoded with the file that
    contains it. Decoding converts the spellings of `spec.stored_names`.

    Raises
    ------
    ConfigError
        If it is not a trial that this version can read.
    """
    if isinstance(stored, Mapping):
        stored = json.dumps(stored)
    trial = stored if isinstance(stored, Trial) else Trial.from_json(stored)
    spec = trial.algorithm
    builtin = None if loader.is_pinned(spec.kind) else ALGORITHMS.get(spec.kind)
    if builtin is None or builtin.former_settings.keys().isdisjoint(spec.settings):
        return trial
    settings = builtin.convert_legacy_settings(spec.settings)
    return structs.replace(trial, algorithm=structs.replace(spec, settings=settings))

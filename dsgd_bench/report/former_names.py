"""Reports on studies that are written with the former names of their settings.

Such a report labels trials as earlier versions did, so that programs that parse its CSV
files and FOM lines keep working. ``summary.json`` records the choice for later reports.
"""

import re
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.compat import renamed_settings
from dsgd_bench.config import naming
from dsgd_bench.io import files
from dsgd_bench.report.file_names import FILE_SIGNATURES, JSON
from dsgd_bench.spec.trial import AlgorithmSpec

JSON_KEY = "former_names"

_CURRENT = re.compile(rf'"{JSON_KEY}": false\s*}}\s*\Z')
"""The end of a ``summary.json`` that uses the current names."""


def were_used(folder: Path) -> bool:
    """Return whether a folder has a report with former names, as older reports are."""
    try:
        text = files.read_bytes(folder / JSON).decode(errors="replace")
    except OSError:
        return False
    return bool(FILE_SIGNATURES[JSON].match(text)) and not _CURRENT.search(text[-100:])


def are_in(runs: Iterable[RunMetrics]) -> bool:
    """Return whether runs have been converted by `respell` to the former names."""
    key = renamed_settings.former_key("measure.snapshots")
    return any(key in run.trial.factors for run in runs)


def respell(run: RunMetrics, *, former: bool) -> RunMetrics:
    """Return a run whose label and settings have the former or the current names."""
    trial = run.trial
    if are_in([run]) == former or "algorithm.kind" not in trial.factors:
        return run
    convert = (
        renamed_settings.former_trial_values
        if former
        else renamed_settings.current_trial_values
    )
    label = trial.label
    if renamed_settings.is_affected(trial.algorithm):
        rule = trial.factors["algorithm.rule"]
        spec = AlgorithmSpec(trial.algorithm, trial.fixed_settings, rule)
        label = naming.label(spec, former_names=former)
        label += naming.recovery_suffix(labels.failure_settings(trial.factors))
    return replace(
        run, trial=replace(trial, label=label, factors=convert(trial.factors))
    )

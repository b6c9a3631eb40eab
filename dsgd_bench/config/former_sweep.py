"""The rule of the sweep's version 1, which its copies keep with their trial ids."""

from dsgd_bench.config import sweep
from dsgd_bench.config.cells import forms, searches
from dsgd_bench.config.cells.protocols import FORMER
from dsgd_bench.config.sweep import Table
from dsgd_bench.spec.trial import Trial

RATE_KEYS = {"lr", "momentum"}


def takes_search(trial: Trial, tables: Table) -> bool:
    """Return whether a trial is searched, which any written setting rules out."""
    optimizers = list(sweep.alternatives(tables.get("optimizer", {})))
    optimizers += [x.get("optimizer", {}) for x in forms.list_tables(trial, tables)]
    return (
        all(map(RATE_KEYS.isdisjoint, optimizers))
        and "budget" not in tables["study"]
        and trial.measure.targets == FORMER.measure["target"]
        and searches.is_as_searched(trial, FORMER)
    )

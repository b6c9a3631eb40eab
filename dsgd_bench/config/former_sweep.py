"""The rule of the sweep's version 1, which its copies keep with their trial ids."""

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config import sweep
from dsgd_bench.config.cells import searches
from dsgd_bench.config.cells.protocols import FORMER
from dsgd_bench.config.sweep import Table
from dsgd_bench.spec.trial import Trial

RATE_KEYS = {"lr", "momentum"}


def takes_search(trial: Trial, tables: Table) -> bool:
    """Return whether a trial is searched, which any written setting rules out."""
    optimizers = list(sweep.alternatives(tables.get("optimizer", {})))
    names = trial.algorithm.kind, ALGORITHMS[trial.algorithm.kind].form_of
    for algorithm in sweep.alternatives(tables["algorithm"]):
        kind = algorithm.get("kind")
        if any(name in names for name in (kind if isinstance(kind, list) else [kind])):
            optimizers.append(algorithm.get("optimizer", {}))
    return (
        all(map(RATE_KEYS.isdisjoint, optimizers))
        and "budget" not in tables["study"]
        and trial.measure.targets == FORMER.measure["target"]
        and searches.is_as_searched(trial, FORMER)
    )

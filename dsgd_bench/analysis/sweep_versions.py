"""The versions of the sweep's protocol, whose times are never compared.

The version is part of a trial's id and of its configuration, so runs of two versions
are neither pooled nor paired. This module tells the reader why.
"""

from collections import defaultdict
from collections.abc import Iterable

from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.io.phrases import join_names


def read_version(run: RunMetrics) -> int:
    """Return a run's version; 0 for earlier sweeps, tuned sweeps and other studies."""
    return int(run.trial.factors.get("protocol", 0))


def describe_mixture(runs: Iterable[RunMetrics]) -> str:
    """Return a clause that names the versions of the runs; empty if they have one."""
    versions = sorted(set(map(read_version, runs)), reverse=True)
    if len(versions) < 2:
        return ""
    numbers = join_names([str(version) for version in versions if version])
    if versions[-1]:
        subject = f"the runs follow versions {numbers} of the sweep's protocol"
    else:
        subject = f"only some runs follow version {numbers} of the sweep's protocol"
    return f"{subject}, and times of different protocols are not comparable"


def list_mixtures(runs: Iterable[RunMetrics]) -> list[str]:
    """Return a sentence for each study that has runs of several versions."""
    studies = defaultdict(list)
    for run in runs:
        studies[run.trial.study].append(run)
    clauses = {name: describe_mixture(members) for name, members in studies.items()}
    return [f"In {name}, {clause}." for name, clause in clauses.items() if clause]

"""The message about skipped trials: when and where they were run."""

import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.config.identity import trial_id
from dsgd_bench.host.provenance_lookup import find_value
from dsgd_bench.io.escape import printable
from dsgd_bench.io.phrases import join_first, pluralize
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.study.outcomes import StudyOutcome
from dsgd_bench.study.standard.stale_omissions import is_dropped

MAX_LISTED = 4
"""Maximum number of hosts to list; the rest are only counted."""


def describe_skipped(
    outcome: StudyOutcome, runs: Sequence[RunMetrics], requested: int
) -> Iterator[str]:
    """Yield a message on the number, time and hosts of skipped trials.

    Parameters
    ----------
    requested : int
        Number of trials requested, including those that a pilot has dropped.
    """
    skipped = {trial_id(trial): outcome.places.of(trial) for trial in outcome.skipped}
    skipped = {name: x for name, x in skipped.items() if not is_dropped(x)}
    if not skipped:
        return
    requested -= sum(is_dropped(outcome.places.of(x)) for x in outcome.planned)
    runs_by_id = {run.trial.id: run for run in runs}
    times, hosts = [], Counter[str]()
    for name, folder in skipped.items():
        origin = runs_by_id[name].provenance if name in runs_by_id else {}
        times.append(_format_run_time(origin, folder))
        hosts.update(_host_names(origin))
    first, last = min(times), max(times)
    when = f"at {first}" if first == last else f"from {first} to {last}"
    where = f" on {join_first(sorted(hosts), MAX_LISTED)}" if hosts else ""
    count = f"{len(skipped)} of {pluralize(requested, 'trial')}"
    yield f"skipped {count} (already finished, run {when}{where})"


def _format_run_time(origin: Mapping[str, Any], folder: TrialFolder) -> str:
    """Return when a trial ran, from its trace or else the mtime of its marker file."""
    recorded = find_value(origin, "time_utc")
    if isinstance(recorded, str):
        return printable(recorded)
    marker = folder.omitted if folder.omitted.exists() else folder.ready
    ended = marker.stat().st_mtime
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(ended))


def _host_names(origin: Mapping[str, Any]) -> list[str]:
    """Return the unique host names of a trial's ranks."""
    hosts = find_value(origin, "hosts")
    if not isinstance(hosts, list):
        host = find_value(origin, "host")
        hosts = [host["name"]] if isinstance(host, Mapping) and "name" in host else []
    return sorted({printable(str(host)) for host in hosts})

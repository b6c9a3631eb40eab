"""Messages about skipped trials: when, where and with which settings they were run.

A finished trial is not run again, even if the machine file has changed. Its results
then come from different machine settings than those requested, which needs a warning.
"""

import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import DsgdError
from dsgd_bench.host import provenance
from dsgd_bench.host.provenance_lookup import find_value
from dsgd_bench.io.escape import printable
from dsgd_bench.io.phrases import inflect, join_first, pluralize
from dsgd_bench.io.trial_folder import JOB, TrialFolder
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.outcomes import StudyOutcome
from dsgd_bench.study.standard.stale_omissions import is_dropped

MAX_LISTED = 4
"""Maximum number of hosts or machine-file keys to list; the rest are only counted."""


def describe_skipped(
    outcome: StudyOutcome, runs: Sequence[RunMetrics], requested: int
) -> Iterator[str]:
    """Yield messages on the number, time, hosts and settings of skipped trials.

    Parameters
    ----------
    outcome : StudyOutcome
        Outcome of the current run.
    runs : sequence of RunMetrics
        Per-run metrics of the study's trials.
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
    yield from _warn_about_settings(skipped.values(), outcome.machine)
    yield from _warn_about_nodes(outcome, runs_by_id)


def _warn_about_nodes(
    outcome: StudyOutcome, runs: Mapping[str, RunMetrics]
) -> Iterator[str]:
    """Yield warnings about trials that the enclosing job would place on other nodes."""
    counts: Counter[tuple[int, int]] = Counter()
    for trial in outcome.skipped if outcome.rank_nodes else ():
        if not trial.nodes and (run := runs.get(trial_id(trial))):
            now = len(set(outcome.rank_nodes[: trial.mpi_ranks]))
            counts[run.trial.nodes, now] += 1
    for (before, now), count in counts.items():
        if before not in (0, now):
            yield (
                f"warning: {pluralize(count, 'skipped trial')} ran on {before} "
                f"{inflect('node', before)}, but this job would use {now}; to measure "
                "that too, add --nodes or choose another --results folder"
            )


def _warn_about_settings(
    skipped: Iterable[TrialFolder], machine: Machine
) -> Iterator[str]:
    """Yield warnings about trials that were run with different machine settings."""
    counts: Counter[tuple[str, ...]] = Counter()
    unknown = 0
    for folder in skipped:
        try:
            previous = Job.read(folder.job).machine
        except DsgdError:
            unknown += 1
        else:
            counts[tuple(diff_machines(previous, machine))] += 1
    for changes, count in counts.items():
        if changes:
            yield (
                f"warning: {pluralize(count, 'skipped trial')} ran with settings that "
                "differ from the current machine file: "
                f"{join_first(changes, MAX_LISTED, '; ')}; to rerun with the current "
                "settings, choose another --results folder or delete the trial folders"
            )
    if unknown:
        yield (
            f"warning: the machine settings of {pluralize(unknown, 'skipped trial')} "
            f"are unknown, because {JOB} cannot be read"
        )


def diff_machines(previous: Machine, current: Machine) -> list[str]:
    """Return the differences between machine files, as "threads_per_rank 1, now 2".

    Values of environment variables that may be secrets are redacted.
    """
    before = provenance.flatten_settings(previous)
    after = provenance.flatten_settings(current)
    return [
        f"{printable(key)} {provenance.format_setting(key, before)}, now "
        f"{provenance.format_setting(key, after)}"
        for key in sorted(before.keys() | after.keys())
        if before.get(key) != after.get(key)
    ]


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

"""Messages about skipped trials: when, where and with which settings they were run.

A finished trial is not run again, even if the machine file has changed. Its results
then come from different machine settings than those requested, which needs a warning.
"""

import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from dsgd_bench.analysis.labels import find_value
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import DsgdError
from dsgd_bench.host import provenance
from dsgd_bench.io.escape import printable
from dsgd_bench.io.trial_folder import JOB, TrialFolder
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.runner import StudyOutcome

FEW = 4
"""Maximum number of hosts or machine-file keys to list; the rest are only counted."""


def sentences(
    outcome: StudyOutcome, rows: Sequence[RunMetrics], of: int
) -> Iterator[str]:
    """Yield messages on the number, time, hosts and settings of skipped trials.

    Parameters
    ----------
    outcome : StudyOutcome
        Outcome of the current run.
    rows : sequence of RunMetrics
        Per-run metrics of the study's trials.
    of : int
        Number of trials requested.
    """
    skipped = {trial_id(trial): outcome.places.of(trial) for trial in outcome.skipped}
    if not skipped:
        return
    known = {row.trial.id: row for row in rows}
    times, hosts = [], Counter[str]()
    for name, folder in skipped.items():
        origin = known[name].provenance if name in known else {}
        times.append(_time(origin, folder))
        hosts.update(_hosts(origin))
    first, last = min(times), max(times)
    when = f"at {first}" if first == last else f"from {first} to {last}"
    where = f" on {_few(sorted(hosts))}" if hosts else ""
    count = f"{len(skipped)} of {_trials(of)}"
    yield f"skipped {count} (already finished, run {when}{where})"
    yield from _other_settings(skipped.values(), outcome.machine)


def _other_settings(skipped: Iterable[TrialFolder], machine: Machine) -> Iterator[str]:
    """Yield warnings about trials that were run with different machine settings."""
    found: Counter[tuple[str, ...]] = Counter()
    unknown = 0
    for folder in skipped:
        try:
            then = Job.read(folder.job).machine
        except DsgdError:
            unknown += 1
        else:
            found[tuple(differences(then, machine))] += 1
    for words, count in found.items():
        if words:
            yield (
                f"warning: {_trials(count, 'skipped ')} ran with settings that differ "
                f"from the current machine file: {_few(words, '; ')}; to rerun with "
                "the current settings, choose another --results folder or delete the "
                "trial folders"
            )
    if unknown:
        yield (
            f"warning: the machine settings of {_trials(unknown, 'skipped ')} are "
            f"unknown, because {JOB} cannot be read"
        )


def differences(then: Machine, now: Machine) -> list[str]:
    """Return the differences between machine files, as "threads_per_rank 1, now 2".

    Values of environment variables that may be secrets are redacted.
    """
    before, after = provenance.flatten_settings(then), provenance.flatten_settings(now)
    return [
        f"{printable(key)} {provenance.format_setting(key, before)}, now "
        f"{provenance.format_setting(key, after)}"
        for key in sorted(before.keys() | after.keys())
        if before.get(key) != after.get(key)
    ]


def _time(origin: Mapping[str, Any], folder: TrialFolder) -> str:
    """Return when a trial ran, from its trace or else the mtime of its READY file."""
    told = find_value(origin, "time_utc")
    if isinstance(told, str):
        return printable(told)
    ended = folder.ready.stat().st_mtime
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(ended))


def _hosts(origin: Mapping[str, Any]) -> list[str]:
    """Return the unique host names of a trial's ranks."""
    hosts = find_value(origin, "hosts")
    if not isinstance(hosts, list):
        host = find_value(origin, "host")
        hosts = [host["name"]] if isinstance(host, Mapping) and "name" in host else []
    return sorted({printable(str(host)) for host in hosts})


def _few(words: Sequence[str], mark: str = ", ") -> str:
    more = len(words) - FEW
    return mark.join([*words[:FEW], *([f"and {more} more"] if more > 0 else [])])


def _trials(count: int, kind: str = "") -> str:
    return f"{count} {kind}trial{'s' * (count != 1)}"

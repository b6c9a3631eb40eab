"""Versions of plug-in algorithms that an edit has replaced, which get no rank.

The advice names a plug-in by its file, so it must rest on that file's latest version.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime

from dsgd_bench.errors import DsgdError
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trace.benchmark_record import BenchmarkRecord
from dsgd_bench.trace.reader import open_trace


def find_replaced(
    stored: Mapping[TrialFolder, Trial], record: BenchmarkRecord
) -> set[str]:
    """Return the hashes of the replaced versions among the trials of one study folder.

    Without an entry in the record, a file's current version is the one that ran last.
    """
    replaced = {digest for digest, current in record.plugins.items() if not current}
    unrecorded: dict[str, dict[str, list[TrialFolder]]] = defaultdict(dict)
    for folder, trial in stored.items():
        for digest in list_versions(trial) - record.plugins.keys():
            versions = unrecorded[trial.sources[digest].place]
            versions.setdefault(digest, []).append(folder)
    for versions in unrecorded.values():
        if len(versions) > 1:
            starts = {digest: _last_start(versions[digest]) for digest in versions}
            replaced.update(sorted(starts, key=starts.__getitem__)[:-1])
    return replaced


def list_versions(trial: Trial) -> set[str]:
    """Return the hashes of a trial's algorithm and its graph, if they are plug-ins."""
    names = str([trial.algorithm.kind, *trial.algorithm.settings.values()])
    return {digest for digest in trial.sources if f"@{digest}" in names}


def _last_start(folders: Sequence[TrialFolder]) -> tuple[str, float]:
    """Return when the last of these trials began, by its trace and by its job file.

    The traces decide if there are any, because copying a folder changes its file times.
    """
    started, written = "", 0.0
    for folder in folders:
        with suppress(DsgdError):
            provenance = open_trace(folder.trace).provenance
            started = max(started, str(provenance.get("time_utc", "")))
        with suppress(OSError):
            written = max(written, folder.job.stat().st_mtime)
    return started or f"{datetime.fromtimestamp(written, UTC):%FT%TZ}", written

"""The trials that were requested for a results folder, but have not started.

A trial has a folder only once it starts. Without this record, a study that was
interrupted, or partly rejected by the batch system, would look complete.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from dsgd_bench.batch import records
from dsgd_bench.batch.groups import JOBS_FOLDER
from dsgd_bench.batch.script import TRIALS_FILE
from dsgd_bench.config import naming
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import TraceError
from dsgd_bench.io import files
from dsgd_bench.io.escape import printable
from dsgd_bench.io.phrases import join_first, join_names, pluralize
from dsgd_bench.io.trial_folder import STARTED_FILES
from dsgd_bench.io.update_lock import lock_records
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.trace import command_record
from dsgd_bench.trace.trials import TrialLocator

PENDING_FILE = "pending.txt"
"""A list of trials like that of a job: each line has an id and a description."""

MAX_LIST_CHARACTERS = 200
MAX_NAMED_ALGORITHMS = 8
"""Number of algorithms that `summarize` names for each number of ranks."""

_DESCRIPTION = re.compile(r"(?P<algorithm>.*?) on (?P<ranks>\d{1,9}) ranks?\b")


def record(
    study: Study, results: Path, *, is_part: bool = False, line: str = ""
) -> None:
    """Record a study as the latest command, and list its trials that have not started.

    They replace the earlier list, so that trials that were edited out of the study do
    not stay missing. If the study `is_part` of a larger one, they extend the list.
    `line` is the command as typed.

    Raises
    ------
    TraceError
        If the record of commands is damaged.
    """
    folder = results / study.name
    places = TrialLocator(folder)
    # The command itself reports a folder that it cannot use.
    with suppress(OSError, TraceError), lock_records(folder):
        listed = _read_list(folder / PENDING_FILE) if is_part else {}
        listed |= {
            trial_id(trial): naming.describe_trial(trial)
            for trial in study.trials
            if not _has_started(places.of(trial).path)
        }
        lines = [
            f"{name} {description}\n"
            for name, description in listed.items()
            if not _has_started(folder / name)
        ]
        if lines:
            files.write_text(folder / PENDING_FILE, "".join(lines))
        else:
            (folder / PENDING_FILE).unlink(missing_ok=True)
    adds_repeats = all(trial.repeat for trial in study.trials)
    record_command(study, results, is_subset=adds_repeats, line=line)


def record_command(
    study: Study, results: Path, *, is_subset: bool, line: str = ""
) -> None:
    """Add a study to its folder's `command_record`, unless it is a benchmark."""
    folder = results / study.name
    places = TrialLocator(folder)
    if not study.trials or study.trials[0].benchmark:
        return
    if not study.tables and _has_started(places.of(study.trials[0]).path):
        return  # a trace that is run again in its own folder changes no setting
    listed: dict[str, str] = {}

    def is_expected(trial: Trial) -> bool:
        return trial_id(trial) in listed or _has_started(places.of(trial).path)

    with suppress(OSError), lock_records(folder):
        with suppress(TraceError):
            listed = read(folder)
        command_record.add(study, folder, is_expected, is_subset=is_subset, line=line)


@contextmanager
def recorded(
    study: Study, results: Path, *, is_part: bool = False, line: str = ""
) -> Iterator[None]:
    """Keep the record of a study that runs in the block; a complete run leaves none."""
    record(study, results, is_part=is_part, line=line)
    try:
        yield
    finally:
        record(study, results, is_part=is_part, line=line)


def read(folder: Path) -> dict[str, str]:
    """Return id -> description of the requested or submitted trials without a folder.

    Raises
    ------
    TraceError
        If a list of trials cannot be read.
    """
    listed = _read_list(folder / PENDING_FILE)
    for path in sorted((folder / JOBS_FOLDER).glob(f"*/{TRIALS_FILE}")):
        listed |= _read_list(path)
    return {name: x for name, x in listed.items() if not _has_started(folder / name)}


def describe(missing: Mapping[str, str]) -> str:
    """Return a clause that counts and names the trials that `read` has returned."""
    count, phrases = len(missing), summarize(missing.values())
    names = "; ".join(phrases)
    if len(names) > MAX_LIST_CHARACTERS:  # `status` has a line for each phrase
        names = join_names([phrase.partition(":")[0] for phrase in phrases])
    return f"{count} trial{'s are' if count > 1 else ' is'} missing, {printable(names)}"


def summarize(descriptions: Iterable[str]) -> list[str]:
    """Return a phrase for each number of ranks: "on 8 ranks: adpsgd (3), sgp (3)"."""
    by_ranks: dict[int, Counter[str]] = {}
    for description in descriptions:
        if match := _DESCRIPTION.match(description):
            kind = match["algorithm"].partition(", ")[0]  # commas also precede options
            by_ranks.setdefault(int(match["ranks"]), Counter())[kind] += 1
    phrases = []
    for ranks, counts in sorted(by_ranks.items()):
        named = [f"{name} ({count})" for name, count in sorted(counts.items())]
        algorithms = join_first(named, MAX_NAMED_ALGORITHMS, last=" ")
        phrases.append(f"on {pluralize(ranks, 'rank')}: {algorithms}")
    return phrases


def _read_list(path: Path) -> dict[str, str]:
    listed = records.read_trial_list(path) if path.exists() else {}
    return {name: text for name, text in listed.items() if name.isalnum()}


def _has_started(folder: Path) -> bool:
    return any((folder / name).exists() for name in STARTED_FILES)

"""The trials that were requested for a results folder, but have not started.

A trial has a folder only once it starts. Without this record, a study that was
interrupted, or partly rejected by the batch system, would look complete. If a command
or its job has yet to choose the trials of a size, one entry stands for all of them.
"""

import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from dsgd_bench.batch import records
from dsgd_bench.batch.records import JOBS_FOLDER, TRIALS_FILE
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
from dsgd_bench.trace.trials import TrialLocator, read_trials

PENDING_FILE = "pending.txt"
"""A list of trials like that of a job: each line has an id and a description."""

WHOLE_SIZE = "all trials on "
"""The start of the description of a size whose trials are not yet known."""

MAX_LIST_CHARACTERS = 200
MAX_NAMED_ALGORITHMS = 8
"""Number of algorithms that `summarize` names for each number of ranks."""

_DESCRIPTION = re.compile(r"(?P<algorithm>.*?) on (?P<ranks>\d{1,9}) ranks?\b")


def record(  # noqa: PLR0913
    study: Study,
    results: Path,
    *,
    is_part: bool = False,
    line: str = "",
    is_call: bool = False,
    is_round: bool = False,
    reservation: str = "",
) -> None:
    """Record a study as the latest command, and list its trials that have not started.

    They replace the earlier list, unless the study `is_part` of a larger one or another
    command has started since `begin`. Which other trials stay missing follows from the
    `command_record`, which describes the remaining arguments.

    Raises
    ------
    TraceError
        If the record of commands is damaged.
    """
    folder = results / study.name
    record_command(
        study,
        results,
        is_subset=False,
        line=line,
        is_call=is_call,
        is_round=is_round,
        reservation=reservation,
    )
    extends = is_part or is_round or command_record.adds_repeats(study)
    with suppress(OSError, TraceError):
        awaited = read_awaited_sizes(folder)
        if reservation and not any(name.startswith(reservation) for name in awaited):
            extends = True
    update_list(folder, study.trials, extends=extends)
    forget_sizes(folder, reservation)


def begin(folder: Path, key: str, sizes: Iterable[int], *, reserves: bool) -> None:
    """List the sizes of a command that starts as missing, until `record` gets `key`.

    If the command `reserves` its place, one that starts later stays the latest. No
    trial leaves the list, because the command may yet fail. Raises as `record`.
    """
    with suppress(OSError), lock_records(folder):
        if reserves:
            command_record.reserve(folder, [key])
        listed: dict[str, str] = {}
        with suppress(TraceError):
            listed = _read_list(folder / PENDING_FILE)
        for name in _select_sizes(listed):
            del listed[name]
        for ranks in sizes:
            listed |= _describe_size(key, ranks)
        _write_list(folder, listed)


def reserve(folder: Path, keys: Sequence[str], *, is_part: bool) -> None:
    """Make a command the latest one, although its jobs have yet to give its trials.

    The arguments and the errors are those of `record` and `command_record.reserve`.
    """
    with suppress(OSError), lock_records(folder):
        command_record.reserve(folder, keys)
    forget_sizes(folder)
    update_list(folder, extends=is_part)


def record_reserved(study: Study, results: Path, key: str, line: str) -> None:
    """Record a study in the place that `reserve` has kept, and list its trials."""
    folder = results / study.name
    with suppress(OSError), lock_records(folder):
        command_record.add(study, folder, line=line, reservation=key)
    update_list(folder, study.trials)
    forget_sizes(folder, key, {trial.mpi_ranks for trial in study.trials})


def await_size(folder: Path, key: str, ranks: int) -> None:
    """List a size as missing until `record_reserved` gets its trials under `key`.

    The next command replaces these entries.
    """
    with suppress(OSError, TraceError), lock_records(folder):
        listed = _read_list(folder / PENDING_FILE)
        _write_list(folder, listed | _describe_size(key, ranks))


def _describe_size(key: str, ranks: int) -> dict[str, str]:
    return {f"{key}{ranks}": WHOLE_SIZE + pluralize(ranks, "rank")}


def forget_sizes(folder: Path, key: str = "", sizes: Collection[int] = ()) -> None:
    """Remove the awaited sizes; by default all of them, and those of every key."""
    if not (folder / PENDING_FILE).exists():
        return
    with suppress(OSError, TraceError), lock_records(folder):
        listed = _read_list(folder / PENDING_FILE)
        for name, description in _select_sizes(listed).items():
            if name.startswith(key) and (not sizes or read_ranks(description) in sizes):
                del listed[name]
        _write_list(folder, listed)


def update_list(
    folder: Path, trials: Sequence[Trial] = (), *, extends: bool = True
) -> None:
    """Add trials to the folder's list, and remove those that have started."""
    places = TrialLocator(folder)
    # The command itself reports a folder that it cannot use.
    with suppress(OSError), lock_records(folder):
        listed: dict[str, str] = {}
        with suppress(TraceError):
            listed = _read_list(folder / PENDING_FILE)
        if listed and not extends:
            listed = _keep_unrecorded(folder, listed, trials)
        for trial in trials:
            if not has_started(places.of(trial).path):
                listed[trial_id(trial)] = naming.describe_trial(trial)
        _write_list(folder, listed)


def _write_list(folder: Path, listed: Mapping[str, str]) -> None:
    lines = [
        f"{name} {description}\n"
        for name, description in listed.items()
        if not has_started(folder / name)
    ]
    if lines:
        files.write_text(folder / PENDING_FILE, "".join(lines))
    else:
        (folder / PENDING_FILE).unlink(missing_ok=True)


def _select_sizes(listed: Mapping[str, str]) -> dict[str, str]:
    return {name: x for name, x in listed.items() if x.startswith(WHOLE_SIZE)}


def _keep_unrecorded(
    folder: Path, listed: Mapping[str, str], trials: Sequence[Trial]
) -> dict[str, str]:
    """Return the entries that only the list knows, for half-finished other sizes.

    They belong to a benchmark, or to a release that recorded no commands.
    """
    unrecorded = set(listed)
    for command in command_record.read(folder):
        unrecorded -= command.list_ids()
    if not unrecorded:
        return {}
    sizes = {trial.mpi_ranks for trial in read_trials(folder)}
    sizes -= {trial.mpi_ranks for trial in trials}
    kept = {}
    for name, description in listed.items():
        if name in unrecorded and read_ranks(description) in sizes:
            kept[name] = description
    return kept


def read_ranks(description: str) -> int | None:
    """Return the number of ranks in a trial's description, if it has one."""
    match = _DESCRIPTION.match(description)
    return int(match["ranks"]) if match else None


def record_command(  # noqa: PLR0913
    study: Study,
    results: Path,
    *,
    is_subset: bool,
    line: str = "",
    is_call: bool = False,
    is_round: bool = False,
    reservation: str = "",
) -> None:
    """Add a study to its folder's `command_record`, unless it is a benchmark."""
    folder = results / study.name
    if not study.trials or study.trials[0].benchmark:
        return
    places = TrialLocator(folder)
    if not study.tables and all(has_started(places.of(x).path) for x in study.trials):
        return  # a trace that is run again in its own folder changes no setting
    with suppress(OSError), lock_records(folder):
        command_record.add(
            study,
            folder,
            is_subset=is_subset,
            line=line,
            is_call=is_call,
            is_round=is_round,
            reservation=reservation,
        )


@contextmanager
def pruned(folder: Path) -> Iterator[None]:
    """Remove the trials that start in the block from the folder's list."""
    try:
        yield
    finally:
        update_list(folder)


def read(folder: Path) -> dict[str, str]:
    """Return id -> description of the requested or submitted trials without a folder.

    Raises
    ------
    TraceError
        If a list of trials cannot be read.
    """
    listed = _read_list(folder / PENDING_FILE) | read_submitted(folder)
    for name in _select_sizes(listed):
        del listed[name]
    return {name: x for name, x in listed.items() if not has_started(folder / name)}


def read_awaited_sizes(folder: Path) -> dict[str, str]:
    """Return the entries of `await_size` that are still open; raise as `read` does."""
    return _select_sizes(_read_list(folder / PENDING_FILE))


def read_submitted(folder: Path) -> dict[str, str]:
    """Return id -> description of the trials of all jobs; raise as `read` does."""
    listed: dict[str, str] = {}
    for path in sorted((folder / JOBS_FOLDER).glob(f"*/{TRIALS_FILE}")):
        listed |= _read_list(path)
    return listed


def describe(missing: Mapping[str, str]) -> str:
    """Return a clause that names the results of `read` and `read_awaited_sizes`."""
    sizes = _select_sizes(missing)
    clauses = []
    if ranks := sorted({read_ranks(text) or 0 for text in sizes.values()}):
        largest = pluralize(ranks.pop(), "rank")
        clauses.append(
            f"{WHOLE_SIZE}{join_names([*map(str, ranks), largest])} are missing"
        )
    if trials := [text for name, text in missing.items() if name not in sizes]:
        clauses.append(_count_trials(trials))
    return ", and ".join(clauses)


def _count_trials(descriptions: Sequence[str]) -> str:
    count, phrases = len(descriptions), summarize(descriptions)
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


def has_started(folder: Path) -> bool:
    """Return whether a trial was ever started in its folder."""
    return any((folder / name).exists() for name in STARTED_FILES)

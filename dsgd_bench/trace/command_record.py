"""The record of the trials that each command has requested for a results folder.

A folder keeps the trials of all settings that were ever run in it. `RECORD_FILE` tells
a report which of them belong together, and which came last; see `analysis.selection`.
"""

import hashlib
import json
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec import Struct, structs

from dsgd_bench.compat import formats
from dsgd_bench.config import exclusions
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.rivals import forms, large_messages
from dsgd_bench.errors import TraceError
from dsgd_bench.io import files
from dsgd_bench.spec.trial import Study, Trial

RECORD_FILE = "commands.json"

MAX_RECORD_BYTES = 2**30

EXTENSIBLE_KEYS = ("ranks", "nodes", "repeats", "seed")
"""The keys of [study] with which a command adds trials to the same experiment."""

OPTIONAL_TABLES = (forms.FORMS, large_messages.LARGE_MESSAGES)
"""Tables that only add trials, and that a command loses if it names its algorithms."""


class Configuration(Struct, frozen=True):
    """The requested repeats of one configuration.

    Attributes
    ----------
    trial : Trial
        One of its trials, without the source code of plug-ins.
    runs : tuple of (int, int)
        The repeat and the seed of each trial.
    is_largest_only : bool
        Whether the study has this configuration only at its largest size.
    """

    trial: Trial
    runs: tuple[tuple[int, int], ...]
    is_largest_only: bool = False

    def list_trials(self) -> list[Trial]:
        """Return the trial of each run."""
        return [
            structs.replace(self.trial, repeat=repeat, seed=seed)
            for repeat, seed in self.runs
        ]


class Command(Struct, frozen=True):
    """The request of one ``run``, ``simulate`` or ``submit``.

    Attributes
    ----------
    configurations : tuple of Configuration
        All requested trials, including those that had finished before.
    settings : dict of str to str
        Hashes of the study as written: one for each of its `OPTIONAL_TABLES`, and one
        for the rest without sizes, repeats and algorithms. Empty for an unknown study.
    zipped : tuple of str
        The keys in ``study.zip``, whose values may belong to a size or an algorithm.
    line : str
        The command line of a measurement, which a report may quote but never runs.
    """

    configurations: tuple[Configuration, ...]
    settings: dict[str, str] = {}
    zipped: tuple[str, ...] = ()
    line: str = ""

    @property
    def is_simulated(self) -> bool:
        """Whether its trials are simulated."""
        return any(entry.trial.network for entry in self.configurations)

    def list_trials(self) -> list[Trial]:
        """Return all requested trials."""
        return [trial for entry in self.configurations for trial in entry.list_trials()]

    def restrict(self, ids: Collection[str]) -> "Command":
        """Return the command with only the trials that have one of the `ids`."""
        kept = []
        for entry in self.configurations:
            trials = [trial for trial in entry.list_trials() if trial_id(trial) in ids]
            if runs := tuple((trial.repeat, trial.seed) for trial in trials):
                kept.append(structs.replace(entry, runs=runs))
        return structs.replace(self, configurations=tuple(kept))


def add(
    study: Study,
    folder: Path,
    is_expected: Callable[[Trial], bool],
    *,
    is_subset: bool = False,
    line: str = "",
) -> None:
    """Record a study as the latest command; the caller holds the folder's lock.

    Parameters
    ----------
    study : Study
        The requested trials.
    folder : Path
        The study's results folder.
    is_expected : callable
        Returns whether a trial has started or is pending. Earlier commands lose their
        other trials, so that those edited out of the study do not stay missing.
    is_subset : bool
        Whether the trials only extend the last command that had the same settings.
    line : str
        See `Command`.

    Raises
    ------
    OSError
        If the record cannot be written.
    TraceError
        See `read`.
    """
    commands, latest = read(folder), _describe_command(study, study.trials)
    for command in reversed(commands if is_subset else []):
        has_same_fabric = command.is_simulated == latest.is_simulated
        if has_same_fabric and command.settings == latest.settings:
            latest = _describe_command(study, [*command.list_trials(), *study.trials])
            line = command.line
            break

    latest_ids = set(map(trial_id, latest.list_trials()))
    earlier = []
    for command in commands:
        ids = set(map(trial_id, filter(is_expected, command.list_trials())))
        if not ids <= latest_ids:
            earlier.append(command.restrict(ids))
    if not line.isprintable():  # it could not be pasted, and need not be valid UTF-8
        line = ""
    write(folder, [*earlier, structs.replace(latest, line=line)])


def _describe_command(study: Study, trials: Sequence[Trial]) -> Command:
    repeats: dict[str, list[Trial]] = {}
    for trial in trials:
        name = trial_id(structs.replace(trial, repeat=0, seed=0))
        repeats.setdefault(name, []).append(trial)

    rules = exclusions.read_exclusions(study.tables.get("exclude", []))
    thinning = [rule for rule in rules if rule.keep_largest]
    has_large_condition = large_messages.read_options(study.tables) is not None
    configurations = []
    for members in repeats.values():
        runs = tuple(sorted({(trial.repeat, trial.seed) for trial in members}))
        trial = _without_code(members[0])
        is_thinned = bool(exclusions.find_exclusion_reason(trial, thinning))
        is_large = has_large_condition and trial.compute.parameters > 0
        configurations.append(Configuration(trial, runs, is_thinned or is_large))

    zips = study.tables.get("study", {}).get("zip", ())
    zipped = tuple(key.removeprefix("study.") for keys in zips for key in keys)
    return Command(tuple(configurations), _hash_settings(study), zipped)


def _without_code(trial: Trial) -> Trial:
    sources = {
        digest: structs.replace(source, text="")
        for digest, source in trial.sources.items()
    }
    return structs.replace(trial, sources=sources)


def _hash_settings(study: Study) -> dict[str, str]:
    if not study.tables:
        return {}
    tables = {name: x for name, x in study.tables.items() if name != "algorithm"}
    written = tables.get("study", {}).items()
    tables["study"] = {key: x for key, x in written if key not in EXTENSIBLE_KEYS}
    parts = {name: dict(tables.pop(name)) for name in OPTIONAL_TABLES if name in tables}
    # A command throttles the links according to the hosts of its largest size.
    parts.get(large_messages.LARGE_MESSAGES, {}).pop("throttled", None)
    hashes = {}
    for name, part in (parts | {"study": tables}).items():
        text = json.dumps(part, sort_keys=True, default=str)
        hashes[name] = hashlib.sha256(text.encode()).hexdigest()[:12]
    return hashes


def list_lines(folder: Path, ids: Collection[str]) -> list[str]:
    """Return the command lines that have requested measured trials; none if unknown.

    The latest command is always the last, so that repeating them keeps the selection.
    """
    remaining, lines = set(ids), list[str]()
    with suppress(TraceError):
        for command in reversed(read(folder)):
            requested = set(map(trial_id, command.list_trials()))
            if not command.is_simulated and (remaining & requested or not lines):
                lines.append(command.line)
                remaining -= requested
    # A line that occurs twice has read two versions of its study file.
    is_repeatable = all(lines) and len(set(lines)) == len(lines)
    return lines[::-1] if is_repeatable and not remaining else []


def read(folder: Path) -> list[Command]:
    """Return the commands of a study's results folder, with the latest one last.

    Raises
    ------
    TraceError
        If the record is damaged, or from a later version.
    """
    path = folder / RECORD_FILE
    try:
        content = files.read_bytes(path, limit=MAX_RECORD_BYTES)
        table = msgspec.json.decode(content, type=dict[str, object])
        formats.COMMAND_RECORD.check(table.get(formats.KEY), path, TraceError)
        return msgspec.convert(table.get("commands"), list[Command])
    except (FileNotFoundError, NotADirectoryError):
        return []
    except (OSError, ValueError, RecursionError) as error:
        if problem := files.access_problem(error):
            raise TraceError(f"{path} cannot be read here: {problem}") from None
        raise TraceError(
            f"{path} cannot be read ({error}): remove it, and repeat the latest "
            "command, which reruns no finished trial"
        ) from None


def write(folder: Path, commands: Sequence[Command]) -> None:
    """Write the record atomically, or raise an `OSError`."""
    stored = []
    for command in commands:
        configurations = [
            structs.asdict(entry) | {"trial": entry.trial.to_stored()}
            for entry in command.configurations
        ]
        stored.append(structs.asdict(command) | {"configurations": configurations})
    table = {formats.KEY: formats.COMMAND_RECORD.version, "commands": stored}
    files.write_bytes(folder / RECORD_FILE, msgspec.json.encode(table) + b"\n")

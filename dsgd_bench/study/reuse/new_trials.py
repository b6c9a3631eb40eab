"""The edited files and settings for which a command has new trials, with new ids."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from dsgd_bench.config.identity import with_defaults, with_first_paths
from dsgd_bench.errors import TraceError
from dsgd_bench.io.escape import printable
from dsgd_bench.io.phrases import join_first
from dsgd_bench.plugins.stored_modules import locate_stored
from dsgd_bench.spec import source_store
from dsgd_bench.spec.source import PluginSource
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.reuse import workloads
from dsgd_bench.trace import command_record, trials

EXTENSIBLE_KEYS = ("seed", "repeat", "algorithm.rule")
"""Prefixes of the settings whose new values only add trials."""

CHOSEN_KEYS = (
    "algorithm.", "budget.", "measure.", "optimizer.lr", "optimizer.reference_batch",
    "optimizer.momentum", "optimizer.nesterov", "optimizer.options.",
    "optimizer.schedule.", "optimizer.weight_decay", "compute.accumulation",
)  # fmt: skip
"""Prefixes of the settings that a plan of several batches may choose."""

MAX_NAMES = 4


def explain(planned: Sequence[Trial], folder: Path, *, are_final: bool) -> str:
    """Return a line that says how trials differ from the last finished ones, or "".

    It is empty if any command with finished trials had the same files and settings.
    """
    ignored = EXTENSIBLE_KEYS if are_final else EXTENSIBLE_KEYS + CHOSEN_KEYS
    places, changes = trials.TrialLocator(folder), list[str]()
    with suppress(TraceError):
        for command in reversed(command_record.read(folder)):
            earlier = [entry.trial for entry in command.configurations]
            finished = (places.of(x) for x in earlier if places.of(x).ready.exists())
            if command.is_simulated != bool(planned[0].network):
                continue
            if stored := next(filter(None, map(trials.read_trial, finished)), None):
                found = list(dict.fromkeys(_list_edited_files(planned, stored)))
                found += _list_changed_settings(planned, earlier, ignored)
                if not found:
                    return ""
                changes = changes or found
    if not changes:
        return ""
    verb = "has" if len(changes) == 1 else "have"
    names = printable(join_first(changes, MAX_NAMES))
    return f"dsgd-bench: new trials must run, because {names} {verb} changed"


def _list_edited_files(planned: Sequence[Trial], stored: Trial) -> Iterator[str]:
    sources = {digest: x for trial in planned for digest, x in trial.sources.items()}
    for digest, before in stored.sources.items():
        for source in () if digest in sources else sources.values():
            if Path(source.place).name == Path(before.place).name:
                yield from _list_edited_modules(source, before)
    if path := workloads.find_edited_input(planned[0], stored):
        yield path


def _list_edited_modules(source: PluginSource, before: PluginSource) -> list[str]:
    """Return the plug-in's file if it differs, and the imported files that do."""
    is_edited = (
        source_store.hash_texts(source).text != source_store.hash_texts(before).text
    )
    paths, edited = (
        locate_stored(source),
        [Path(source.place).name] if is_edited else [],
    )
    for name, sha256 in (source.imports or {}).items():
        # An edit of the plug-in explains its new imports.
        if (before.imports or {}).get(name, sha256 if is_edited else "") != sha256:
            edited.append(paths[name].name if name in paths else name)
    return edited


def _list_changed_settings(
    planned: Sequence[Trial], earlier: Sequence[Trial], ignored: tuple[str, ...]
) -> list[str]:
    """Return the keys that have no value in common, at a size and an algorithm."""
    now, before = _collect_values(planned), _collect_values(earlier)
    changed, unchanged = set(), set()
    for cell in now.keys() & before.keys():
        key = cell[-1]
        if now[cell].isdisjoint(before[cell]):
            changed.add(key)
        else:
            unchanged.add(key)
    return sorted(key for key in changed - unchanged if not key.startswith(ignored))


def _collect_values(planned: Sequence[Trial]) -> dict[tuple[Any, ...], set[str]]:
    values = defaultdict(set)
    for trial in planned:
        if trial.repeat:
            continue
        kind = trial.algorithm.kind.partition("@")[0]
        for key, value in with_defaults(with_first_paths(trial)).flat().items():
            text = repr(value)
            for digest in trial.sources:  # an edit is named by its file
                text = text.replace(f"@{digest}", "")
            values[trial.mpi_ranks, kind, key].add(text)
    return values

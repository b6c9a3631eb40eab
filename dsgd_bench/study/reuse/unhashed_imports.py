"""Reuse of results whose plug-ins were identified without the modules they import.

The first run that finds such results writes the plug-in's current hash to `RECORD_FILE`
in the study's results folder. While the imported modules are unchanged, the plug-in
keeps the name that those results have. Any edit gives it a new name.
"""

from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec import structs

from dsgd_bench.errors import TraceError
from dsgd_bench.io import files, printing
from dsgd_bench.plugins import loader
from dsgd_bench.spec.source import PluginSource
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.trace import trials

RECORD_FILE = "assumed-imports.json"
"""Hash of a plug-in's text -> the hash with imports that is assumed for it."""


def adopt(study: Study, folder: Path, *, record: bool = True) -> Study:
    """Return the study with the plug-in names used in `folder`; warn if any are reused.

    Raises
    ------
    TraceError
        If the record is damaged.
    """
    assumed = _assumed_digests(study, folder)
    if record and assumed and assumed != _read_record(folder):
        with suppress(OSError):  # the run itself reports a folder that is not writable
            files.write_bytes(folder / RECORD_FILE, msgspec.json.encode(assumed))
    sources = _sources_with_imports(study)
    if paths := sorted(sources[d].place for d in assumed.values() if d in sources):
        printing.print_stderr(
            f"dsgd-bench: warning: {folder} has results that recorded no hash of the "
            f"modules that {', '.join(paths)} imports; they are assumed to come from "
            "the current modules: if they do not, use another --results folder"
        )
    return _with_assumed_names(study, assumed)


def match(study: Study, folder: Path) -> Study:
    """Return the study as `adopt` does, without a record or a warning.

    Raises
    ------
    TraceError
        If the record is damaged.
    """
    return _with_assumed_names(study, _assumed_digests(study, folder))


def _sources_with_imports(study: Study) -> dict[str, PluginSource]:
    return {
        digest: source
        for trial in study.trials
        for digest, source in trial.sources.items()
        if source.imports and digest == loader.source_digest(source)
    }


def _text_digest(source: PluginSource) -> str:
    return loader.source_digest(PluginSource(source.place, source.text))


def _assumed_digests(study: Study, folder: Path) -> dict[str, str]:
    """Return the recorded hashes, and current ones for results that have none."""
    current = {
        _text_digest(source): digest
        for digest, source in _sources_with_imports(study).items()
    }
    if not current:
        return {}
    stored = {
        old: current[old] if source.imports is None else loader.source_digest(source)
        for trial in filter(None, map(trials.read_trial, trials.find(folder)))
        for old, source in trial.sources.items()
        if old in current and source.imports != {}
    }
    return stored | _read_record(folder)


def _with_assumed_names(study: Study, assumed: dict[str, str]) -> Study:
    # The record is untrusted: it may only map a plug-in to the hash of its own text.
    old_digests = {
        new: old
        for new, source in _sources_with_imports(study).items()
        if assumed.get(old := _text_digest(source)) == new
    }

    def renamed(trial: Trial) -> Trial:
        if old_digests.keys().isdisjoint(trial.sources):
            return trial
        sources = {old_digests.get(d, d): source for d, source in trial.sources.items()}
        loader.trust(sources)  # trusted because the study names them
        text = structs.replace(trial, sources={}).to_json()
        for new, old in old_digests.items():
            text = text.replace(f"@{new}", f"@{old}")
        return structs.replace(Trial.from_json(text), sources=sources)

    return structs.replace(study, trials=tuple(map(renamed, study.trials)))


def _read_record(folder: Path) -> dict[str, str]:
    path = folder / RECORD_FILE
    try:
        return msgspec.json.decode(files.read_bytes(path), type=dict[str, str])
    except (FileNotFoundError, NotADirectoryError):
        return {}
    except (OSError, ValueError, RecursionError) as error:
        if problem := files.access_problem(error):
            raise TraceError(f"{path} cannot be read here: {problem}") from None
        raise TraceError(
            f"{path} cannot be read ({error}): remove it if the plug-in's modules have "
            "not changed, or use another --results folder"
        ) from None

"""Reuse of results whose plug-ins were identified without the modules they import.

The first run that finds such results writes the plug-in's current hash to `RECORD_FILE`
in the study's results folder. While the imported modules are unchanged, the plug-in
keeps the name that those results have. Any edit gives it a new name.
"""

from msgspec import structs

from dsgd_bench.plugins import loader
from dsgd_bench.spec.source import PluginSource
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study.reuse.earlier_results import EarlierResults

RECORD_FILE = "assumed-imports.json"
"""Hash of a plug-in's text -> the hash with imports that is assumed for it."""


def recognize(study: Study, earlier: EarlierResults) -> Study:
    """Return the study with the plug-in names of earlier results; warn of them."""
    sources = {
        digest: source
        for trial in study.trials
        for digest, source in trial.sources.items()
        if source.imports and digest == loader.source_digest(source)
    }
    if not sources:
        return study
    current = {_text_digest(source): digest for digest, source in sources.items()}
    stored = {
        old: current[old] if source.imports is None else loader.source_digest(source)
        for trial in earlier.trials
        for old, source in trial.sources.items()
        if old in current and source.imports != {}
    }
    recorded = earlier.read_hashes(RECORD_FILE, "the plug-in's modules")
    if (assumed := stored | recorded) != recorded:
        earlier.write_hashes(RECORD_FILE, assumed)
    if paths := sorted(sources[d].place for d in assumed.values() if d in sources):
        earlier.notify(
            f"warning: {earlier.folder} has results that recorded no hash of the "
            f"modules that {', '.join(paths)} imports; they are assumed to come from "
            "the current modules: if they do not, use another --results folder"
        )
    # The record is untrusted: it may only map a plug-in to the hash of its own text.
    old_digests = {
        new: old
        for new, source in sources.items()
        if assumed.get(old := _text_digest(source)) == new
    }
    renamed = (_rename_plugins(trial, old_digests) for trial in study.trials)
    return structs.replace(study, trials=tuple(renamed))


def _text_digest(source: PluginSource) -> str:
    return loader.source_digest(PluginSource(source.place, source.text))


def _rename_plugins(trial: Trial, old_digests: dict[str, str]) -> Trial:
    if old_digests.keys().isdisjoint(trial.sources):
        return trial
    sources = {old_digests.get(d, d): source for d, source in trial.sources.items()}
    loader.trust(sources)  # trusted because the study names them
    text = structs.replace(trial, sources={}).to_json()
    for new, old in old_digests.items():
        text = text.replace(f"@{new}", f"@{old}")
    return structs.replace(Trial.from_json(text), sources=sources)

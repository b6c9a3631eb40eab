"""The source store: the plug-in code of a study's folder, with each text stored once.

Trials and jobs have a hash in place of each text, which names a file in the store.
Readers search the folders above a trial or job, so a results folder can be moved.
"""

import hashlib
import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

from msgspec import structs

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import files
from dsgd_bench.io.escape import printable
from dsgd_bench.io.trial_folder import STAGE_FOLDERS
from dsgd_bench.spec.source import TEXT_HASH, PluginSource
from dsgd_bench.spec.trial import Trial

STORE_FOLDER = "sources"
"""Subfolder of a study with each text in a file named after its SHA-256 hash."""


def hash_texts(source: PluginSource) -> PluginSource:
    """Return a source with a hash in place of each text."""
    return source if source.is_hashed else _convert_texts(source, _hash)


def with_hashes(trial: Trial) -> Trial:
    """Return a trial as its job file and its trace store it; its id stays."""
    sources = {digest: hash_texts(source) for digest, source in trial.sources.items()}
    return structs.replace(trial, sources=sources)


def with_texts(trial: Trial, sources: Iterable[PluginSource]) -> Trial:
    """Reverse `with_hashes`, given plug-ins that have all of the texts."""
    texts = {_hash(text): text for source in sources for text in _list_texts(source)}
    restored = {
        digest: _convert_texts(source, texts.__getitem__)
        for digest, source in trial.sources.items()
    }
    return structs.replace(trial, sources=restored)


def write(study_folder: Path, sources: Mapping[str, PluginSource]) -> None:
    """Add the texts of plug-ins to a study's store, or raise an `OSError`."""
    if study_folder.name in STAGE_FOLDERS:
        study_folder = study_folder.parent
    store = study_folder / STORE_FOLDER
    for source in sources.values():
        if source.is_hashed:
            continue
        store.mkdir(exist_ok=True)
        for text in _list_texts(source):
            path, content = store / _hash(text), text.encode()
            if not path.exists() or files.read_bytes(path) != content:
                files.write_bytes(path, content)


def read(file: Path, sources: Mapping[str, PluginSource]) -> dict[str, PluginSource]:
    """Return the plug-ins that a trace or a job's file names, with their texts.

    Raises
    ------
    ConfigError
        If a text is missing or has changed.
    """
    restored = dict(sources)
    for digest, source in sources.items():
        if not source.is_hashed:
            continue
        # Either the file or a folder above it may be a symbolic link.
        folders = (*file.absolute().parents, *file.resolve().parents)
        stores = [folder / STORE_FOLDER for folder in dict.fromkeys(folders)]
        stores = list(filter(os.path.isdir, stores))
        try:
            restored[digest] = _convert_texts(source, partial(_read_text, stores))
        except LookupError:
            raise ConfigError(
                f"{file} needs the source code of {printable(source.place)}, which is "
                "missing or has changed: keep the file in its study's folder, beside "
                f"{STORE_FOLDER}/. A bundle has that folder only with --include-source"
            ) from None
    return restored


def _read_text(stores: list[Path], name: str) -> str:
    """Return the text with a hash from any of the stores, or raise a `LookupError`."""
    for store in stores if TEXT_HASH.fullmatch(name) else ():
        with suppress(OSError, UnicodeError):
            text = files.read_bytes(store / name).decode()
            if _hash(text) == name:
                return text
    raise LookupError(name)


def _list_texts(source: PluginSource) -> list[str]:
    return [source.text, *source.siblings.values()]


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def _convert_texts(source: PluginSource, convert: Callable[[str], str]) -> PluginSource:
    siblings = {file: convert(text) for file, text in source.siblings.items()}
    return structs.replace(source, text=convert(source.text), siblings=siblings)

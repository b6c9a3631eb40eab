"""The plug-in code of a study's jobs, stored once for each file's content."""

import hashlib
from collections.abc import Callable, Mapping
from pathlib import Path

import msgspec
from msgspec import structs

from dsgd_bench.io import files
from dsgd_bench.spec.source import PluginSource

INDEX_FILE = "sources.json"
"""File in a job's folder with its plug-ins, which have a hash in place of each text."""

STORE_FOLDER = "sources"
"""Folder beside the jobs' folders, with each text in a file named after its hash."""


def write(job_folder: Path, sources: Mapping[str, PluginSource]) -> None:
    """Store the plug-ins of a job, or raise an `OSError`."""
    store = job_folder.parent / STORE_FOLDER

    def store_text(text: str) -> str:
        content = text.encode()
        path = store / hashlib.sha256(content).hexdigest()
        if not path.exists() or path.read_bytes() != content:
            store.mkdir(exist_ok=True)
            files.write_bytes(path, content)
        return path.name

    index = _convert_texts(sources, store_text)
    files.write_bytes(job_folder / INDEX_FILE, msgspec.json.encode(index) + b"\n")


def read(job_folder: Path) -> dict[str, PluginSource]:
    """Return the plug-ins of a job by the hash in their pinned names.

    Raises
    ------
    OSError, ValueError
        If a file is missing or damaged.
    """

    def read_text(name: str) -> str:
        path = job_folder.parent / STORE_FOLDER / name
        content = files.read_bytes(path)
        if hashlib.sha256(content).hexdigest() != name:
            raise ValueError(f"{path} has changed")
        return content.decode()

    content = (job_folder / INDEX_FILE).read_bytes()
    index = msgspec.json.decode(content, type=dict[str, PluginSource])
    return _convert_texts(index, read_text)


def _convert_texts(
    sources: Mapping[str, PluginSource], convert: Callable[[str], str]
) -> dict[str, PluginSource]:
    converted = {}
    for digest, source in sources.items():
        siblings = {file: convert(text) for file, text in source.siblings.items()}
        converted[digest] = structs.replace(
            source, text=convert(source.text), siblings=siblings
        )
    return converted

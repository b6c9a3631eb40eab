"""The hashes and the copies of the user's modules in a `PluginSource`."""

import os
from collections.abc import Mapping
from pathlib import Path

from dsgd_bench.errors import ConfigError
from dsgd_bench.plugins import dependencies
from dsgd_bench.plugins.dependencies import EMPTY_HASH, is_user_file, module_hash
from dsgd_bench.spec.source import PluginSource

MAX_OUTSIDE_BYTES = 8 * 2**20
"""Most code from outside a plug-in's folder that a trial stores. More is only hashed,
and a queued job fails if it is edited."""


def add_modules(source: PluginSource, modules: Mapping[str, Path]) -> PluginSource:
    """Return a source that also covers these modules, as they are on disk.

    Raises
    ------
    ConfigError
        If one of them cannot be read.
    """
    imports = dict(source.imports or {})
    for name, path in select_unhashed(source, modules).items():
        imports[name] = module_hash(path)

    folder, stored = dependencies.extra_folder(source.place), locate_stored(source)
    keys = {
        name: _choose_key(name, path, folder)
        for name, path in modules.items()
        if is_user_file(str(path), source.place) and stored.get(name) != path
    }
    outside = [name for name, key in keys.items() if key.startswith(("/", "../"))]
    if sum(modules[name].stat().st_size for name in outside) > MAX_OUTSIDE_BYTES:
        keys = {name: key for name, key in keys.items() if name not in outside}

    siblings, paths = dict(source.siblings), dict(source.paths)
    for name, key in sorted(keys.items()):
        if (text := dependencies.read_module(modules[name])) is None:
            if name in outside:  # the plug-in may never import it
                continue
            raise ConfigError(
                f"{source.place} imports {modules[name]}, which cannot be read: check "
                "its permissions, and save it as UTF-8 text"
            )
        siblings[key] = text
        if _name_module(key) != name or name in paths:
            paths[name] = key
    return PluginSource(source.place, source.text, imports, siblings, paths)


def select_unhashed(
    source: PluginSource, modules: Mapping[str, Path]
) -> dict[str, Path]:
    """Return the modules whose code the hash of a source does not cover."""
    hashes, stored = source.imports or {}, set(locate_stored(source).values())
    unhashed = {}
    for name, path in modules.items():
        if name == source.place or path in stored:
            continue
        if module_hash(path) not in (hashes.get(name), EMPTY_HASH):
            unhashed[name] = path
    return unhashed


def locate_stored(source: PluginSource) -> dict[str, Path]:
    """Return the real path that each stored module had, by its name."""
    renamed, keys = set(source.paths.values()), {}
    for key in source.siblings:
        name = _name_module(key)
        if key not in renamed or name in (source.imports or ()):  # it has two names
            keys[name] = key
    return {name: _locate(key, source) for name, key in (keys | source.paths).items()}


def read_stored(source: PluginSource) -> dict[Path, str]:
    """Return the source of each stored module, by its real path."""
    return {_locate(key, source): text for key, text in source.siblings.items()}


def _choose_key(name: str, path: Path, folder: Path | None) -> str:
    """Return a module's path from `folder`, preferably the one that its name gives."""
    real = os.path.realpath(path)
    if folder is None:
        return real
    for suffix in (".py", "/__init__.py"):
        key = name.replace(".", "/") + suffix
        if os.path.realpath(folder / key) == real:
            return key
    return os.path.relpath(real, folder)


def _locate(key: str, source: PluginSource) -> Path:
    return Path(os.path.realpath(Path(source.place).parent / key))


def _name_module(key: str) -> str:
    return key.removesuffix(".py").removesuffix("/__init__").replace("/", ".")

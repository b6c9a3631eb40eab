"""Discovery of the user's modules that a plug-in imports, without importing them.

Import statements are followed statically. Libraries are left out: the standard library,
dsgd_bench, and installed packages other than the plug-in's own.
"""

import ast
import hashlib
import importlib.util
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from importlib.machinery import PathFinder
from itertools import islice
from pathlib import Path

INSTALL_DIRECTORIES = frozenset({"site-packages", "dist-packages"})

MAX_INSTALLED_FILES = 200
"""An installed package with more Python files is a library, even a plug-in's own."""


def extra_folder(location: str) -> Path | None:
    """Return the folder of a plug-in's file, whose modules it may import."""
    return Path(location).parent if location.endswith(".py") else None


def find_module(name: str, extra: Path | None = None) -> Path | None:
    """Return the file of a module, or the directory of a namespace package.

    The folder `extra` is searched after `sys.path`.
    """
    top, *parts = name.split(".")
    try:
        spec = importlib.util.find_spec(top)
    except (ImportError, ValueError):
        return None
    if spec is None and extra is not None:
        spec = PathFinder.find_spec(top, [str(extra)])
    if spec is None:
        return None
    folders = [Path(folder) for folder in spec.submodule_search_locations or ()]
    path = Path(spec.origin) if spec.origin else next(iter(folders), None)
    for part in parts:
        files = (
            folder / file
            for folder in folders
            for file in (f"{part}/__init__.py", f"{part}.py")
        )
        path = next((file for file in files if file.is_file()), None)
        folders = [folder / part for folder in folders if (folder / part).is_dir()]
        path = path or next(iter(folders), None)
    return path


def module_hash(path: Path | None) -> str:
    """Return the SHA-256 hash of a module's source; empty if it has none."""
    if path is None or path.suffix != ".py":
        return ""
    try:
        return hashlib.sha256(path.read_bytes().replace(b"\r\n", b"\n")).hexdigest()
    except OSError:
        return ""


def user_modules(location: str, text: str) -> dict[str, Path]:
    """Return the user's modules that loading a plug-in may import, by name.

    Parameters
    ----------
    location : str
        The path of the plug-in's file, or the name of its module, which is then
        included with its parent packages.
    text : str
        The source of the file; not used for a module.
    """
    is_file = location.endswith(".py")
    own_package = "" if is_file else location.partition(".")[0]
    pending = list(_imported_names(text, "")) if is_file else [location]
    extra = extra_folder(location)
    modules: dict[str, Path] = {}
    seen: set[str] = set()
    is_user_package: dict[str, bool] = {}
    while pending:
        name = pending.pop()
        top = name.partition(".")[0]
        if top not in is_user_package:
            is_user_package[top] = _is_user_package(top, own_package, extra)
        if name in seen or not is_user_package[top]:
            continue
        seen.add(name)
        pending.append(name.rpartition(".")[0] or name)
        path = find_module(name, extra)
        if path is not None and path.suffix == ".py":
            modules[name] = path
            package = name if path.name == "__init__.py" else name.rpartition(".")[0]
            with suppress(OSError):
                pending += _imported_names(path.read_bytes(), package)
    return dict(sorted(modules.items()))


def _is_user_package(top: str, own_package: str, extra: Path | None) -> bool:
    if top in ("", "dsgd_bench", "__main__") or top in sys.stdlib_module_names:
        return False
    path = find_module(top, extra)
    if path is None:
        return False
    if INSTALL_DIRECTORIES.isdisjoint(path.parts):
        return True
    if top != own_package:
        return False
    folder = path.parent if path.name == "__init__.py" else path
    files = (name for _, _, names in os.walk(folder) for name in names)
    sources = (name for name in files if name.endswith(".py"))
    return not any(islice(sources, MAX_INSTALLED_FILES, None))


def _imported_names(source: str | bytes, package: str) -> Iterator[str]:
    """Yield the absolute names in all import statements; some may not be modules."""
    try:
        tree = ast.parse(source)
    except (SyntaxError, ValueError, RecursionError):
        return  # reported when the module is loaded
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            written = "." * node.level + (node.module or "")
            with suppress(ImportError):  # a relative import outside a package
                base = importlib.util.resolve_name(written, package)
                yield from (f"{base}.{alias.name}" for alias in node.names)

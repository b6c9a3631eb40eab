"""Discovery of the user's modules that a plug-in imports, without importing them.

Import statements are followed statically. Libraries are left out: the standard library,
dsgd_bench, and installed packages other than the plug-in's own. `project` records the
modules that a plug-in loads in other ways.
"""

import ast
import hashlib
import importlib.util
import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from importlib.machinery import ModuleSpec, PathFinder
from itertools import islice
from pathlib import Path

INSTALL_DIRECTORIES = frozenset({"site-packages", "dist-packages"})

MAX_INSTALLED_FILES = 200
"""An installed package with more Python files is a library, even a plug-in's own."""

EMPTY_HASH = hashlib.sha256().hexdigest()
"""The hash of an empty ``__init__.py``, which adds nothing to a plug-in."""

GENERATED_PREFIXES = (".cache", ".triton", "torchinductor", "_remote_module_")
"""Beginnings of the names of folders and files in which libraries generate code."""

_LIBRARY_FOLDERS = (f"{Path(os.__file__).parent}/", f"{Path(__file__).parents[1]}/")
"""The standard library and dsgd_bench."""


def is_user_file(file: str, plugin: str) -> bool:
    """Return whether a module's file or folder is the user's, and not a library's.

    The folders above the file `plugin` may have any names, such as ``.cache``.
    """
    parts = file.split("/")
    if file.startswith(_LIBRARY_FOLDERS) or not INSTALL_DIRECTORIES.isdisjoint(parts):
        return False
    above = plugin.split("/")
    if any(x.startswith(GENERATED_PREFIXES) and x not in above for x in parts):
        return False
    for entry in sys.path:  # as after pip install --target
        top = file.removeprefix(f"{entry}/").partition("/")[0]
        if top and top in _list_installed(entry):
            return False
    return True


@cache
def _list_installed(folder: str) -> set[str]:
    """Return the files and packages that an installer has put into a folder."""
    names = set()
    with suppress(OSError, TypeError):
        for record in Path(folder).glob("*.dist-info/RECORD"):
            text = record.read_text(encoding="utf-8", errors="replace")
            for line in text.splitlines():
                names.add(line.partition(",")[0].partition("/")[0])
    return names


def find_spec(name: str, path: Sequence[str] | None = None) -> ModuleSpec | None:
    """Ask Python's finders for a module, whether it is loaded or not.

    `path` is the parent package's, or replaces `sys.path` for a top-level module.
    """
    for finder in sys.meta_path:
        if hasattr(finder, "find_spec") and not is_project(finder):
            takes_path = finder is PathFinder or "." in name
            if spec := finder.find_spec(name, path if takes_path else None):
                return spec
    return None


def is_project(finder: object) -> bool:
    """Return whether an entry of `sys.meta_path` is a `project.Project`."""
    return type(finder).__module__ == f"{__package__}.project"


def locate(spec: ModuleSpec | None) -> list[str]:
    """Return the real path of a module's file, or a namespace package's folders."""
    if spec is None:
        return []
    places = [spec.origin] if spec.has_location else spec.submodule_search_locations
    return list(dict.fromkeys(os.path.realpath(str(x)) for x in places or ()))


def extra_folder(location: str) -> Path | None:
    """Return the folder of a plug-in's file, whose modules it may import."""
    return Path(location).parent if location.endswith(".py") else None


def find_module(name: str, plugin: str = "") -> Path | None:
    """Return the file of a module, or the directory of a namespace package.

    If `plugin` is the path of a file, its folder is searched first.
    """
    top, *parts = name.split(".")
    try:
        spec = _find_beside(top, plugin) or importlib.util.find_spec(top)
    except (ImportError, ValueError):
        return None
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


def _find_beside(top: str, plugin: str) -> ModuleSpec | None:
    """Return a top-level module if ``python PLUGIN`` would take it from that folder."""
    if (folder := extra_folder(plugin)) is None:
        return None
    beside = PathFinder.find_spec(top, [str(folder)])
    if beside is None or (beside.origin == plugin and find_spec(top)):
        return None  # a plug-in's file may have the name of a library that it imports
    found = find_spec(top, [str(folder), *sys.path])
    return found if found and found.origin == beside.origin else None


def read_module(path: Path) -> str | None:
    """Return the source in a module's file; None if it cannot be read."""
    try:
        return importlib.util.decode_source(path.read_bytes())
    except (OSError, SyntaxError, ValueError):
        return None


def module_hash(path: Path | None) -> str:
    """Return the SHA-256 hash of a module's source; empty if it has none."""
    if path is None or path.suffix != ".py":
        return ""
    try:
        return hashlib.sha256(path.read_bytes().replace(b"\r\n", b"\n")).hexdigest()
    except OSError:
        return ""


def user_modules(location: str, text: str, root: Path | None = None) -> dict[str, Path]:
    """Return the user's modules that loading a plug-in may import, by name.

    Parameters
    ----------
    location : str
        The path of the plug-in's file, or the name of its module, which is then
        included with its parent packages.
    text : str
        The source of the file; not used for a module.
    root : Path, optional
        A folder that is searched first for a module and its imports.
    """
    script = str(root / "__main__.py") if root else location
    is_file = location.endswith(".py")
    own_package = "" if is_file else location.partition(".")[0]
    pending = list(_imported_names(text, "")) if is_file else [location]
    modules: dict[str, Path] = {}
    seen: set[str] = set()
    is_user_package: dict[str, bool] = {}
    while pending:
        name = pending.pop()
        top = name.partition(".")[0]
        if top not in is_user_package:
            is_user_package[top] = _is_user_package(top, own_package, script)
        if name in seen or not is_user_package[top]:
            continue
        seen.add(name)
        pending.append(name.rpartition(".")[0] or name)
        path = find_module(name, script)
        if path is not None and path.suffix == ".py":
            modules[name] = path
            package = name if path.name == "__init__.py" else name.rpartition(".")[0]
            with suppress(OSError):
                pending += _imported_names(path.read_bytes(), package)
    return dict(sorted(modules.items()))


def count_relative_levels(text: str) -> int:
    """Return the packages around a file that its unconditional imports need."""
    pending: list[ast.AST] = []
    with suppress(SyntaxError, ValueError, RecursionError):  # its import reports that
        pending.append(ast.parse(text))
    levels = 0
    while pending:
        node = pending.pop()
        if isinstance(node, ast.ImportFrom):
            levels = max(levels, node.level)
        elif not isinstance(node, ast.If | ast.Try | ast.expr):
            pending += ast.iter_child_nodes(node)
    return levels


def _is_user_package(top: str, own_package: str, plugin: str) -> bool:
    if top in ("", "dsgd_bench", "__main__"):
        return False
    if top in sys.stdlib_module_names:
        return _find_beside(top, plugin) is not None
    path = find_module(top, plugin)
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

"""The state that ``python FILE`` gives a script, in effect only while a plug-in runs.

Inside ``with project:``, the file's folder is first on `sys.path`, `sys.argv` has only
the file, and the working directory is the one that the script has chosen. Python's own
import system finds the modules. Afterwards, the process has its own state again.

A package is *private* if the process itself would import other code under its name, or
none. Its modules are in `sys.modules` only inside the block, so two plug-ins may each
have a ``model.py``. They run the source that is stored in the trial, if there is one.
"""

import builtins
import importlib
import importlib.util
import linecache
import os
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

from dsgd_bench.plugins import dependencies, reloading
from dsgd_bench.plugins.dependencies import find_spec, locate
from dsgd_bench.plugins.stored_modules import (
    locate_stored,
    read_stored,
    select_unhashed,
)
from dsgd_bench.spec.source import PluginSource

_bootstrap: Any = importlib._bootstrap
"""Its ``_gcd_import`` gets every call of `importlib.import_module`, also for a module
that is already loaded, of which no public hook learns."""


class LoadedModule(NamedTuple):
    """A module of the user's, and whether it was loaded in `Project.building`."""

    path: Path
    sha256: str
    is_built: bool


class _ProcessState(NamedTuple):
    """What the process had before a `Project` was entered."""

    path: list[str]
    argv: list[str]
    folder: str
    modules: dict[str, ModuleType]
    exec_module: Callable[[SourceFileLoader, ModuleType], None]
    import_by_name: Callable[..., ModuleType]


class Project:
    """A reentrant context in which the code of one plug-in runs.

    Parameters
    ----------
    source : PluginSource
        The plug-in, with its stored modules.
    is_scanned : bool
        Whether `source` was just read from disk. Python then overrules the files that
        the scan has found, because the plug-in may change `sys.path`.

    Attributes
    ----------
    loaded : dict of str to LoadedModule
        The user's modules that the plug-in has loaded, by name.
    working_folder : str
        The directory to which the plug-in has changed, or ``""``.
    """

    def __init__(self, source: PluginSource, *, is_scanned: bool) -> None:
        self.source, self._is_scanned = source, is_scanned
        self.loaded: dict[str, LoadedModule] = {}
        self.working_folder = ""
        self._folder_after_import: str | None = None
        self._files, self._texts = locate_stored(source), read_stored(source)
        self._private = self._find_private()
        self._checked: set[tuple[str, int]] = set()
        self._searched: set[str] = set()
        self._modules: dict[str, ModuleType] = {}
        folder = dependencies.extra_folder(source.place)
        self._path, self._argv = [str(folder)] if folder else [], [source.place]
        self._builtins = vars(builtins) | {"__import__": self._import_statement}
        self._depth, self._lock = 0, threading.RLock()
        self._is_building = self._has_imported = False

    def __enter__(self) -> None:
        with self._lock:
            self._depth += 1
            if self._depth == 1:
                self._replace_state()

    def __exit__(self, *exception: object) -> None:
        with self._lock:
            self._depth -= 1
            if self._depth == 0:
                self._restore_state()

    @contextmanager
    def building(self) -> Iterator[None]:
        """Enter the project to import its file, or to build a model from it.

        Every build starts in the directory in which the import has ended.
        """
        if self._folder_after_import is not None:
            self.working_folder = self._folder_after_import
        was_building, self._is_building = self._is_building, True
        try:
            with self:
                yield
        finally:
            self._is_building = was_building
        if self._folder_after_import is None:
            self._folder_after_import = self.working_folder

    def execute(self, module: ModuleType, file: str, text: str) -> None:
        """Run source in a module whose lines appear in tracebacks on any host."""
        # A function may run an import statement at any time, outside the project.
        vars(module).update(__file__=file, __builtins__=self._builtins)
        linecache.cache[file] = (len(text), None, text.splitlines(keepends=True), file)
        exec(compile(text, file, "exec"), vars(module))

    def is_outdated(self) -> bool:
        """Return whether the file of a loaded module has been edited since."""
        return any(
            dependencies.module_hash(module.path) != module.sha256
            for module in self.loaded.values()
        )

    def find_built_modules(self) -> dict[str, Path]:
        """Return the modules that builds have loaded, and those that these may import.

        The latter are added only if the scan of the plug-in's file has missed a module.
        """
        built = {name: x.path for name, x in self.loaded.items() if x.is_built}
        imported: dict[str, Path] = {}
        with self:
            for name in select_unhashed(self.source, built):
                if name not in imported and not name.startswith("."):
                    imported |= dependencies.user_modules(name, "")
            own = {name: x for name, x in imported.items() if self._is_own(str(x))}
        return own | built

    def list_shared_unscanned(self) -> list[str]:
        """Return the loaded modules that are neither private nor in `source`."""
        names = self.loaded.keys() - {self.source.place, *(self.source.imports or ())}
        return [
            name
            for name in names
            if name.partition(".")[0] not in self._private
            and self.loaded[name].sha256 != dependencies.EMPTY_HASH
        ]

    def find_spec(
        self, name: str, path: Sequence[str] | None, _target: object = None
    ) -> ModuleSpec | None:
        """Find a stored module, or leave it to Python; see `sys.meta_path`."""
        self._has_imported = True
        self._searched.add(name)
        if path is None and name not in self._private:
            if name in sys.stdlib_module_names:  # a library must not get a profile.py
                return find_spec(name, self._outer.path)
            self._claim(name)
        if name in self._files:
            found = find_spec(name, path)
            if found and found.origin and self._overrules_stored(name, found.origin):
                return found
            return importlib.util.spec_from_file_location(name, self._files[name])
        if any(other.startswith(f"{name}.") for other in self._files):
            return find_spec(name, path) or ModuleSpec(name, None, is_package=True)
        return None

    def _is_own(self, file: str) -> bool:
        return dependencies.is_user_file(file, self.source.place)

    def _overrules_stored(self, name: str, file: str) -> bool:
        """Return whether to run the file that Python finds for a stored module."""
        if not self._is_own(file):
            return False
        if self._is_scanned or name not in self.source.paths:
            return True
        return self._name_by_path(Path(os.path.realpath(file))) in self._files

    def _replace_state(self) -> None:
        self._outer = outer = _ProcessState(
            list(sys.path),
            sys.argv,
            _read_working_folder(),
            {},
            SourceFileLoader.exec_module,
            _bootstrap._gcd_import,
        )
        if self.working_folder:
            os.chdir(self.working_folder)
        sys.path[:] = self._path + [x for x in outer.path if x not in self._path]
        sys.argv = self._argv
        self._hide(self._private & sys.modules.keys())
        sys.modules.update(self._modules)
        sys.meta_path.insert(0, self)
        # Unlike a finder, this also sees files that are loaded by their path.
        SourceFileLoader.exec_module = lambda x, module: self._load(x, module)  # type: ignore[method-assign, assignment]  # noqa: PLW0108
        _bootstrap._gcd_import = self._import_by_name

    def _restore_state(self) -> None:
        outer = self._outer
        _bootstrap._gcd_import = outer.import_by_name
        SourceFileLoader.exec_module = outer.exec_module  # type: ignore[method-assign, assignment]
        sys.meta_path.remove(self)
        if self._has_imported:
            self._modules, self._has_imported = _select_modules(self._private), False
        for name in self._modules:
            sys.modules.pop(name, None)
        sys.modules.update(outer.modules)
        self._argv, sys.argv = sys.argv, outer.argv
        self._path, sys.path[:] = list(sys.path), outer.path
        if (folder := _read_working_folder()) != outer.folder:
            self.working_folder = folder
            os.chdir(outer.folder)

    def _hide(self, packages: set[str]) -> None:
        """Take the process's own modules of these names out of `sys.modules`."""
        for name in _select_modules(packages) if packages else ():
            self._outer.modules[name] = sys.modules.pop(name)

    def _find_private(self) -> set[str]:
        """Return the stored packages that the process would not import as they are."""
        private = set()
        for name, file in self._files.items():
            own = dependencies.find_module(name)
            if own is None or dependencies.read_module(own) != self._texts[file]:
                private.add(name.partition(".")[0])
        return private

    def _claim(self, name: str) -> None:
        """Make a module's package private, if only the project's path leads to it."""
        top = name.partition(".")[0]
        if top in self._private or (top, len(sys.path)) in self._checked:
            return
        self._checked.add((top, len(sys.path)))
        own = locate(find_spec(top))
        if top == "dsgd_bench" or not own or not self._is_own(own[0]):
            return
        if top in sys.modules:
            other = locate(getattr(sys.modules[top], "__spec__", None))
        else:
            other = locate(find_spec(top, self._outer.path))
        # A plug-in's file may have the name of a library that it imports.
        if own != other and not (other and own == [self.source.place]):
            self._private.add(top)
            self._hide({top})

    def _import_statement(
        self,
        name: str,
        scope: Mapping[str, Any] | None = None,
        local_scope: Mapping[str, Any] | None = None,
        fromlist: Sequence[str] | None = (),
        level: int = 0,
    ) -> ModuleType:
        with self:
            if not level:
                self._prepare_import(name)
            return builtins.__import__(name, scope, local_scope, fromlist or (), level)

    def _import_by_name(
        self, name: str, package: str | None = None, level: int = 0
    ) -> ModuleType:
        absolute = importlib.util.resolve_name("." * level + name, package)
        if absolute.partition(".")[0] not in sys.stdlib_module_names:
            self._prepare_import(absolute)
        return self._outer.import_by_name(name, package, level)

    def _prepare_import(self, name: str) -> None:
        """Choose between the project's module and the process's; record the latter."""
        if name == "__main__":
            return
        self._claim(name)
        file = getattr(sys.modules.get(name), "__dict__", {}).get("__file__")
        if name not in self.loaded and isinstance(file, str) and self._is_own(file):
            is_known = name in (self.source.imports or ()) or file == self.source.place
            if not is_known and file.endswith(".py"):
                self._record(name, file)
                reloading.evict_edited(dependencies.user_modules(name, ""))

    def _load(self, loader: Any, module: ModuleType) -> None:
        """Execute a module in place of `SourceFileLoader.exec_module`."""
        name, file = loader.name, loader.path
        if not self._is_own(file):
            self._outer.exec_module(loader, module)
            return
        path = Path(os.path.realpath(file))
        is_private = name.partition(".")[0] in self._private
        is_by_path = name not in self._searched
        self._record(self._name_by_path(path) if is_by_path else name, file)
        if not (is_private or is_by_path):
            reloading.note_loaded(name, path)
            self._outer.exec_module(loader, module)
        elif path in self._texts:
            self.execute(module, file, self._texts[path])
        else:
            self.execute(module, file, importlib.util.decode_source(path.read_bytes()))

    def _name_by_path(self, path: Path) -> str:
        """Return a key for a file that is loaded by its path, under any name."""
        folder = dependencies.extra_folder(self.source.place)
        return f"./{os.path.relpath(path, folder) if folder else path.name}"

    def _record(self, name: str, file: str) -> None:
        path = Path(os.path.realpath(file))
        if name in self.loaded and self.loaded[name].path != path:
            name = self._name_by_path(path)  # the plug-in has replaced a module
        sha256 = dependencies.module_hash(path)
        self.loaded.setdefault(name, LoadedModule(path, sha256, self._is_building))


def _select_modules(packages: Iterable[str]) -> dict[str, ModuleType]:
    return {
        name: module
        for name, module in list(sys.modules.items())
        if name.partition(".")[0] in packages
    }


def _read_working_folder() -> str:
    try:
        return os.getcwd()  # noqa: PTH109 (faster, and called in every step)
    except FileNotFoundError:
        return ""

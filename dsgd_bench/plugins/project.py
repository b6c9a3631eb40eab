"""The state that ``python FILE`` gives a script, in effect only while a plug-in runs.

Inside ``with project:``, the file's folder is first on `sys.path`, `sys.argv` has only
the file, and the working directory is the one that the script has chosen. Python's own
import system finds the modules. Afterwards, the process has its own state again.

A package is *private* if the process itself would import other code under its name, or
none. Its modules are in `sys.modules` only inside the block, so two plug-ins may each
have a ``model.py``. They run the source that is stored in the trial, if there is one.

The plug-in's file is a private module with the file's name, under which pickles and
child processes find it. A module of a package runs as under ``python -m``.

Nothing in `importlib` is replaced. The project is a finder on `sys.meta_path`, and its
modules get `import_views`. A file that a library loads by its path is noticed only if
the library adds its module to `sys.modules`.
"""

import builtins
import importlib
import importlib.util
import linecache
import os
import pkgutil
import sys
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

from dsgd_bench.errors import ConfigError
from dsgd_bench.plugins import dependencies, opened_files, reloading
from dsgd_bench.plugins.dependencies import find_spec, locate
from dsgd_bench.plugins.import_views import (
    LOADS_BY_PATH,
    ProjectLoader,
    replace_loader,
    select_view,
)
from dsgd_bench.plugins.stored_modules import (
    locate_stored,
    read_stored,
    select_unhashed,
)
from dsgd_bench.spec.source import PluginSource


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
    opened : OpenedFiles
        The files that the plug-in's import has opened.
    working_folder : str
        The directory to which the plug-in has changed, or ``""``.
    """

    def __init__(self, source: PluginSource, *, is_scanned: bool) -> None:
        self.source, self._is_scanned = source, is_scanned
        self.loaded: dict[str, LoadedModule] = {}
        self.opened = opened_files.OpenedFiles()
        self.working_folder = ""
        self._folder_after_import: str | None = None
        self._files, self._texts = locate_stored(source), read_stored(source)
        self._private = self._find_private()
        self._checked: set[tuple[str, int]] = set()
        self._searched: set[str] = set()
        self._searching: set[str] = set()
        self._modules: dict[str, ModuleType] = {}
        self._withheld: dict[str, ModuleType] = {}
        self._name = self._find_module_name()
        folder = self._find_root()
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
            with self, self._watch_libraries(), opened_files.building():
                yield
        finally:
            self._is_building = was_building
        if self._folder_after_import is None:
            self._folder_after_import = self.working_folder

    def import_plugin(self) -> ModuleType:
        """Execute the plug-in's file or module; call this inside `building`."""
        if self._name:
            return importlib.import_module(self._name)
        name, place = self._name_script(), self.source.place
        self._private.add(name)
        self._hide({name})
        self._has_imported = True
        module = sys.modules[name] = ModuleType(name)
        module.__package__, module.__spec__ = "", ModuleSpec(name, None, origin=place)
        self.execute(module, place, self.source.text)
        return module

    def execute(self, module: ModuleType, file: str, text: str) -> None:
        """Run source in a module whose lines appear in tracebacks on any host."""
        # A function may run an import statement at any time, outside the project.
        vars(module).update(__file__=file, __builtins__=self._builtins)
        linecache.cache[file] = (len(text), None, text.splitlines(keepends=True), file)
        exec(compile(text, file, "exec"), vars(module))

    def is_outdated(self) -> bool:
        """Return whether the file of a module, or one that it read, was edited."""
        return bool(self.opened.list_modified() - self.opened.written) or any(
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

    def list_imported(self) -> set[str]:
        """Return the top-level names that the plug-in has imported."""
        return {name for name, _ in self._checked}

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
        """Find a stored module, or ask Python's finders; see `sys.meta_path`."""
        if name in self._searching:  # another finder asks all the others
            return None
        self._has_imported = True
        self._searched.add(name)
        self._searching.add(name)
        try:
            return self._search(name, path)
        finally:
            self._searching.discard(name)

    def _find_module_name(self) -> str:
        """Return the name under which the plug-in is imported; "" for a script."""
        place = self.source.place
        if not place.endswith(".py"):
            return place
        for name, file in self._files.items():
            if "." in name and str(file) == place:
                is_relative = dependencies.count_relative_levels(self.source.text)
                return name if is_relative else ""
        return ""

    def _find_root(self) -> Path | None:
        """Return the folder that the plug-in needs at the start of `sys.path`."""
        if not self._name:
            return dependencies.extra_folder(self.source.place)
        file = self._files.get(self._name)
        if file is None or self._name.partition(".")[0] not in self._private:
            return None
        depth = self._name.count(".") + (file.name == "__init__.py")
        return file.parents[min(depth, len(file.parents) - 1)]

    def _name_script(self) -> str:
        """Return the file's name, unless an import of that name means another module.

        A script that its own modules import is executed twice, as under Python.
        """
        stem = Path(self.source.place).stem
        taken = {name.partition(".")[0] for name in self._files}
        taken |= {"__main__", "dsgd_bench", *sys.stdlib_module_names}
        others = locate(find_spec(stem)) + locate(find_spec(stem, self._outer.path))
        is_library = any(
            file.endswith("/__init__.py") or not self._is_own(file)
            for file in others
            if file != self.source.place
        )
        if is_library or stem in taken or "." in stem:
            return f"dsgd_bench_own_{stem.replace('.', '_')}"
        return stem

    def _search(self, name: str, path: Sequence[str] | None) -> ModuleSpec | None:
        if path is None and name not in self._private:
            if name in sys.stdlib_module_names:  # a library must not get a profile.py
                spec = find_spec(name, self._outer.path) or find_spec(name)
                return self._adopt(spec)
            self._claim(name)
        if name in self._withheld:
            file = _read_file(self._withheld[name])
            return self._adopt(importlib.util.spec_from_file_location(name, file))
        if parents := [x for x in self._withheld if name.startswith(f"{x}.")]:
            for parent in parents:  # a namespace package looks up its parent
                self.prepare_import(parent)
            importlib.import_module(name.rpartition(".")[0])  # if it was evicted
        found = find_spec(name, path)
        if name in self._files:
            origin = found.origin if found else None
            if not (origin and self._overrules_stored(name, origin)):
                found = importlib.util.spec_from_file_location(name, self._files[name])
        elif not found and any(other.startswith(f"{name}.") for other in self._files):
            return ModuleSpec(name, None, is_package=True)
        return self._adopt(found)

    def prepare_import(self, name: str) -> None:
        """Choose between the project's module and the process's; record the latter."""
        if name == "__main__":
            return
        self._claim(name)
        module = self._withheld.get(name, sys.modules.get(name))
        if file := self._find_unrecorded(name, module):
            self._record(name, file)
            withheld = self._release()
            imported = dependencies.user_modules(name, "")
            reloading.evict_edited(imported)
            self._withhold(withheld - imported.keys() - {name})

    def load(self, name: str, file: str, module: ModuleType) -> bool:
        """Record and execute a module; return False to leave the latter to Python."""
        if not self._is_own(file):
            return False
        is_by_path = name not in self._searched
        is_withheld = _read_file(self._withheld.get(name)) == file
        if is_withheld and not is_by_path and sys.modules.get(name) is module:
            self.prepare_import(name)  # replaces `module` in sys.modules
            importlib.import_module(name)  # if it was evicted
            return True
        path = Path(os.path.realpath(file))
        is_private = name.partition(".")[0] in self._private
        self._record(self._name_by_path(path) if is_by_path else name, file)
        if not (is_private or is_by_path):
            reloading.note_loaded(name, path)
            if not LOADS_BY_PATH.search(dependencies.read_module(path) or ""):
                return False
        if path in self._texts:
            self.execute(module, file, self._texts[path])
        else:
            self.execute(module, file, importlib.util.decode_source(path.read_bytes()))
        return True

    def record_run(self, name: str, file: str) -> None:
        """Record a file that is executed from disk, even if its source is stored.

        Raises
        ------
        ConfigError
            If the file differs from the stored source.
        """
        if not file.endswith(".py") or not self._is_own(file):
            return
        path = Path(os.path.realpath(file))
        if path in self._texts and dependencies.read_module(path) != self._texts[path]:
            raise ConfigError(
                f"{self.source.place} runs {path}, which has changed since the study "
                "was read: restore that version, or run the study again"
            )
        if path.is_file():
            key = name if name in self._searched else self._name_by_path(path)
            self._record(key, file)

    @contextmanager
    def _watch_libraries(self) -> Iterator[None]:
        """Notice the modules that a library loads for the plug-in, as Hydra does.

        A finder is asked only for modules that are missing from `sys.modules`, so the
        user's other modules are withheld from there until they are imported.
        """
        if self._is_scanned:
            entries: Sequence[object] = self._path  # Python ignores all but strings
            added = {x for x in entries if isinstance(x, str)} - set(self._outer.path)
            imported = sys.modules.keys() - sys.stdlib_module_names
            for info in pkgutil.iter_modules(added):
                if info.name in imported:
                    self._claim(info.name)
            self._withhold(sys.modules.keys() - {"__main__", "__mp_main__"})
        earlier = [*sys.modules.values(), *self._withheld.values()]
        try:
            yield
            self._record_loads_by_path(earlier)
        finally:
            self._release()

    def _record_loads_by_path(self, earlier: Sequence[ModuleType]) -> None:
        """Record the modules that a library has added to `sys.modules` by itself."""
        known = set(map(id, earlier))  # multiprocessing gives __main__ a second name
        for name, module in list(sys.modules.items()):
            if id(module) in known or name in self._searched:
                continue
            self._withheld.pop(name, None)
            file = _read_file(module)
            if file.endswith(".py") and self._is_own(file):
                loader = getattr(module, "__loader__", None)
                if loader and not isinstance(loader, ProjectLoader):
                    self.record_run(name, file)

    def _withhold(self, names: Iterable[str]) -> None:
        for name in names:
            is_private = name.partition(".")[0] in self._private
            if not is_private and self._find_unrecorded(name, sys.modules.get(name)):
                self._withheld[name] = sys.modules.pop(name)

    def _release(self) -> set[str]:
        """Put the withheld modules back into `sys.modules`, and return their names."""
        withheld, self._withheld = self._withheld, {}
        sys.modules.update(withheld)
        return set(withheld)

    def _find_unrecorded(self, name: str, module: object) -> str | None:
        """Return a module's file if it is the user's, and new to the project."""
        if name in self.loaded or name in (self.source.imports or ()):
            return None
        file = _read_file(module)
        if file == self.source.place:
            return None
        return file if file.endswith(".py") and self._is_own(file) else None

    def _adopt(self, spec: ModuleSpec | None) -> ModuleSpec | None:
        """Let the project load a module, if it is the user's."""
        is_own = spec and spec.origin and self._is_own(spec.origin)
        return replace_loader(spec) if is_own else spec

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
        outer = _ProcessState(list(sys.path), sys.argv, _read_working_folder(), {})
        self._outer = outer
        if self.working_folder:
            os.chdir(self.working_folder)
        sys.path[:] = self._path + [x for x in outer.path if x not in self._path]
        sys.argv = self._argv
        self._hide(self._private & sys.modules.keys())
        sys.modules.update(self._modules)
        sys.meta_path.insert(0, self)

    def _restore_state(self) -> None:
        outer = self._outer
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
        if packages:
            withheld = self._release()
            for name in _select_modules(packages):
                self._outer.modules[name] = sys.modules.pop(name)
            self._withhold(withheld)

    def _find_private(self) -> set[str]:
        """Return the stored packages that the process would not import as they are."""
        private = set()
        for name, file in self._files.items():
            if name in sys.modules and LOADS_BY_PATH.search(self._texts[file]):
                loader = getattr(sys.modules[name], "__loader__", None)
                if not isinstance(loader, ProjectLoader):  # this copy lacks the views
                    return {other.partition(".")[0] for other in self._files}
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
        if top in self._withheld or top in sys.modules:
            module = self._withheld.get(top, sys.modules.get(top))
            other = locate(getattr(module, "__spec__", None))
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
                self.prepare_import(name)
            module = builtins.__import__(
                name, scope, local_scope, fromlist or (), level
            )
            return select_view(module)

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


def _read_file(module: object) -> str:
    """Return a module's ``__file__`` or "", without making a lazy module load."""
    if not issubclass(type(module), ModuleType):
        return ""
    file = object.__getattribute__(module, "__dict__").get("__file__")
    return file if isinstance(file, str) else ""


def _read_working_folder() -> str:
    try:
        return os.getcwd()  # noqa: PTH109 (faster, and called in every step)
    except FileNotFoundError:
        return ""

"""The `importlib` and `runpy` that the import statements of a plug-in's modules return.

No finder learns of a file that is loaded by its path, or of a request for a module that
is already loaded. These copies tell the running `project.Project`, and otherwise behave
like the originals, which the rest of the process keeps.
"""

import functools
import importlib
import importlib.machinery
import importlib.util
import os
import re
import runpy
import sys
from importlib.machinery import ModuleSpec, SourceFileLoader
from types import ModuleType
from typing import Any, Protocol

from dsgd_bench.plugins.dependencies import is_project

LOADS_BY_PATH = re.compile(r"\b(spec_from_file_location|SourceFileLoader|run_path)\b")
"""Matches the source of a module that needs the views to have its files recorded."""


class _Project(Protocol):
    """The methods of `project.Project` that the views call."""

    def prepare_import(self, name: str) -> None: ...
    def load(self, name: str, file: str, module: ModuleType) -> bool: ...
    def record_run(self, name: str, file: str) -> None: ...


class ProjectLoader(SourceFileLoader):
    """A loader that lets the running project execute the user's files."""

    def exec_module(self, module: ModuleType) -> None:
        """Execute the stored source of a module, or else its file."""
        project = _find_running()
        if project is None or not project.load(self.name, self.path, module):
            super().exec_module(module)


def replace_loader(spec: ModuleSpec | None) -> ModuleSpec | None:
    """Give a new spec a `ProjectLoader` in place of Python's loader of source files."""
    if spec is not None and type(spec.loader) is SourceFileLoader:
        spec.loader = ProjectLoader(spec.loader.name, spec.loader.path)
    return spec


def select_view(module: ModuleType) -> ModuleType:
    """Return the view of a module if it has one, and else the module."""
    return _VIEWS.get(id(module), module)  # sys.modules may hold unhashable objects


def _find_running() -> _Project | None:
    finders: list[Any] = sys.meta_path
    return next(filter(is_project, finders), None)


def _import_module(name: str, package: str | None = None) -> ModuleType:
    if (project := _find_running()) and (package or not name.startswith(".")):
        absolute = importlib.util.resolve_name(name, package)
        if absolute.partition(".")[0] not in sys.stdlib_module_names:
            project.prepare_import(absolute)
    return select_view(importlib.import_module(name, package))


def _spec_from_file_location(*args: Any, **kwargs: Any) -> ModuleSpec | None:
    return replace_loader(importlib.util.spec_from_file_location(*args, **kwargs))


def _run_path(path_name: str, *args: Any, **kwargs: Any) -> dict[str, Any]:
    if project := _find_running():
        project.record_run("", os.path.realpath(os.fsdecode(path_name)))
    return runpy.run_path(path_name, *args, **kwargs)


_VIEWS: dict[int, ModuleType] = {}


def _add_view(module: ModuleType, **replaced: object) -> ModuleType:
    view = _VIEWS[id(module)] = ModuleType(module.__name__)
    # A package gains attributes when its submodules are imported.
    fallback = functools.partial(getattr, module)
    vars(view).update(vars(module), __getattr__=fallback, **replaced)
    return view


_add_view(runpy, run_path=_run_path)
_add_view(
    importlib,
    import_module=_import_module,
    machinery=_add_view(importlib.machinery, SourceFileLoader=ProjectLoader),
    util=_add_view(importlib.util, spec_from_file_location=_spec_from_file_location),
)

"""Import of the modules beside a plug-in's file, from the sources that its trial has.

The plug-in gets its own ``__import__``, so neither `sys.path` nor the names in
`sys.modules` change for other code, and two plug-ins may each have a ``model.py``.
"""

import builtins
import importlib.util
import linecache
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import ModuleType
from typing import Any

from dsgd_bench.plugins.dependencies import find_module, module_hash
from dsgd_bench.spec.source import PluginSource


class SiblingImporter:
    """Executes a plug-in's `PluginSource.siblings`, under names that begin `prefix`."""

    def __init__(self, source: PluginSource, prefix: str) -> None:
        self._source, self._prefix = source, f"{prefix}_"
        self._folder = Path(source.place).parent
        self._files = {_name_module(file): file for file in source.siblings}
        self._is_own: dict[str, bool] = {}
        self.builtins = vars(builtins) | {"__import__": self._import}

    def _import(
        self,
        name: str,
        scope: Mapping[str, Any] | None = None,
        local_scope: Mapping[str, Any] | None = None,
        fromlist: Sequence[str] | None = (),
        level: int = 0,
    ) -> ModuleType:
        package = (scope or {}).get("__package__") or ""
        if level and package.startswith(self._prefix):
            name = importlib.util.resolve_name("." * level + name, package)
        elif level or not (name.startswith(self._prefix) or self._takes(name)):
            return builtins.__import__(name, scope, local_scope, fromlist or (), level)
        name = name.removeprefix(self._prefix)
        module = self._load(name)
        for member in fromlist or ():
            if self._has(f"{name}.{member}") and not hasattr(module, member):
                self._load(f"{name}.{member}")
        return module if fromlist else self._load(name.partition(".")[0])

    def _has(self, name: str) -> bool:
        return any(x == name or x.startswith(f"{name}.") for x in self._files)

    def _takes(self, name: str) -> bool:
        """Return whether a module is a sibling that `sys.path` lacks as it was."""
        top = name.partition(".")[0]
        if top not in self._is_own:
            hashes = self._source.imports or {}
            self._is_own[top] = any(
                module_hash(find_module(other)) != hashes.get(other)
                for other in self._files
                if other.partition(".")[0] == top
            )
        return self._is_own[top]

    def _load(self, name: str) -> ModuleType:
        parent, _, last = name.rpartition(".")
        package = self._load(parent) if parent else None
        if (private := self._prefix + name) in sys.modules:
            return sys.modules[private]
        if not self._has(name):
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)
        file = self._files.get(name, f"{name.replace('.', '/')}/__init__.py")
        module = ModuleType(private)
        module.__package__ = private.rpartition(".")[0]
        if file.endswith("/__init__.py"):
            module.__package__, module.__path__ = private, []
        text = self._source.siblings.get(file, "")
        vars(module)["__builtins__"] = self.builtins
        execute(module, str(self._folder / file), text)
        if package:
            setattr(package, last, module)
        return module


def execute(module: ModuleType, file: str, text: str) -> None:
    """Run source in a new module whose lines appear in tracebacks on any host."""
    module.__file__ = file
    linecache.cache[file] = (len(text), None, text.splitlines(keepends=True), file)
    sys.modules[module.__name__] = module  # classes look up their defining module there
    try:
        exec(compile(text, file, "exec"), vars(module))
    except BaseException:
        del sys.modules[module.__name__]
        raise


def read_siblings(place: str, modules: Mapping[str, Path]) -> dict[str, str]:
    """Return the sources of the `modules` beside a file, by their relative paths."""
    folder, texts = Path(place).parent, {}
    for name, path in modules.items():
        file = name.replace(".", "/")
        file += "/__init__.py" if path.name == "__init__.py" else ".py"
        if path.resolve() == (folder / file).resolve():
            texts[file] = importlib.util.decode_source(path.read_bytes())
    return texts


def list_names(source: PluginSource) -> set[str]:
    """Return the names of a plug-in's siblings."""
    return set(map(_name_module, source.siblings))


def _name_module(file: str) -> str:
    return file.removesuffix(".py").removesuffix("/__init__").replace("/", ".")

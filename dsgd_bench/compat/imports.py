"""Import hook that serves the released module paths and names of ``moved_names.json``.

A module that has moved is served as a proxy for its replacement. A name that has left
a module is served by the module's ``__getattr__``. The tables are read only when an
import or an attribute lookup would otherwise fail. The hook also adds the
`former_members` to each module.
"""

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import CodeType, ModuleType

from dsgd_bench.compat import former_members

TYPE_CHECKING = False  # type checkers recognize this name; `typing` is slow to import

if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Any

PREFIX = "dsgd_bench."

_tables: "dict[str, Any]" = {}


def install() -> None:
    """Add the hook to ``sys.meta_path``, just before the standard path finder."""
    sys.meta_path.insert(sys.meta_path.index(PathFinder), _Finder())


def moved_names() -> tuple[dict[str, str], dict[str, dict[str, str]]]:
    """Return the tables of moved modules and of moved top-level names.

    The first maps a released module to its replacement. The second maps a released
    module and name to the current name, with its module if that differs. All paths are
    relative to ``dsgd_bench``.
    """
    if not _tables:
        import json
        from pathlib import Path

        path = Path(__file__).with_name("moved_names.json")
        _tables.update(json.loads(path.read_bytes()))
    return _tables["modules"], _tables["names"]


def resolve(module: str, name: str) -> object:
    """Return the object that a release offered as ``module.name``."""
    modules, names = moved_names()
    released = module.removeprefix(PREFIX)
    replacement = modules.get(released, released)
    if name in names.get(released, ()):
        module_name, _, current = names[released][name].rpartition(".")
        return getattr(import_module(PREFIX + (module_name or replacement)), current)
    if f"{released}.{name}" in modules:
        return import_module(f"{module}.{name}")
    if replacement != released:
        return getattr(import_module(PREFIX + replacement), name)
    raise AttributeError(f"module {module!r} has no attribute {name!r}")


def _star_names(module: ModuleType) -> list[str]:
    """Return the current and the released names for ``from module import *``."""
    modules, names = moved_names()
    released = module.__name__.removeprefix(PREFIX)
    namespace = vars(import_module(PREFIX + modules.get(released, released)))
    public = [name for name in namespace if not name.startswith("_")]
    return [*namespace.get("__current_all__", public), *names.get(released, ())]


def _add_fallback(module: ModuleType) -> None:
    """Make a module look up the attributes that it lacks in the tables."""

    def fallback(name: str) -> object:
        if name == "__all__":
            return _star_names(module)
        if submodule := vars(module).get("_LAZY_NAMES", {}).get(name):
            return getattr(import_module(f"{module.__name__}.{submodule}"), name)
        # Python probes for attributes such as __path__, and for a submodule before it
        # imports it. Neither should load the tables.
        if name.startswith("_") or _is_submodule(module, name):
            raise AttributeError(
                f"module {module.__name__!r} has no attribute {name!r}"
            )
        return resolve(module.__name__, name)

    namespace = vars(module)
    if "__getattr__" in namespace:  # the module loads its names lazily
        return
    namespace["__getattr__"] = fallback
    if "__all__" in namespace:  # so that a star import reaches the fallback
        namespace["__current_all__"] = namespace.pop("__all__")


def _is_submodule(module: ModuleType, name: str) -> bool:
    folders = vars(module).get("__path__")
    return bool(folders) and _find(f"{module.__name__}.{name}", folders) is not None


def _find(name: str, folders: "Sequence[str] | None") -> ModuleSpec | None:
    """Find a module on disk, ignoring a stale folder that holds only bytecode."""
    spec = PathFinder.find_spec(name, folders)
    return spec if spec is not None and spec.origin is not None else None


class _CurrentLoader(SourceFileLoader):
    """Loader of the modules that exist today."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        former_members.restore(module)
        _add_fallback(module)


class _ProxyLoader:
    """Loader of an empty module that forwards all lookups to its replacement."""

    def create_module(self, _spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        _add_fallback(module)

    def get_code(self, name: str) -> CodeType:
        """Return the code that ``python -m`` runs for a released module path."""
        current = PREFIX + moved_names()[0][name.removeprefix(PREFIX)]
        source = f"import runpy; runpy.run_module({current!r}, None, '__main__', True)"
        return compile(source, name, "exec")


class _Finder:
    """Finder for the modules below ``dsgd_bench``."""

    def find_spec(
        self, name: str, folders: "Sequence[str] | None", _target: object = None, /
    ) -> ModuleSpec | None:
        if not name.startswith(PREFIX):
            return None
        if spec := _find(name, folders):
            if isinstance(spec.loader, SourceFileLoader):
                spec.loader = _CurrentLoader(name, spec.loader.path)
            return spec
        modules, _ = moved_names()
        released = name.removeprefix(PREFIX)
        if released not in modules:
            return None
        is_package = any(old.startswith(f"{released}.") for old in modules)
        return ModuleSpec(name, _ProxyLoader(), is_package=is_package)  # type: ignore[arg-type]

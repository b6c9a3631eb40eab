"""Plug-in loading: locating user code, pinning it to its source, and importing it.

A study refers to a plug-in as ``mine.py:my_sgd``. A trial uses the pinned name
``my_sgd@3fa2c17b``, which contains a hash of the file, and stores the source. As a
result, editing the file yields new trials, every rank runs the same source on any host,
and a trial can be repeated from its trace alone.

A module in a package is imported normally, because it may need the rest of its package,
and its source is compared with the copy in the trial. The hash also covers the user's
modules that the plug-in imports.

Code is loaded only after `pin`, `trust` or `recognize` has allowed it. Reading results
never calls these functions.
"""

import hashlib
import importlib
import importlib.util
import linecache
import re
import sys
import traceback
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Any

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import user_text
from dsgd_bench.spec.source import DIGITS, PINNED, Source

REFERENCE = re.compile(
    r"(?P<place>[^:]+\.(?i:py)|[A-Za-z_][\w.]*):(?P<name>[A-Za-z_]\w*)(?P<more>:.*)?"
)
"""A plug-in reference: location, name, and optional arguments such as a graph's."""

NAMED = re.compile(rf"(?P<name>{PINNED})(?P<more>:.*)?")

_known: dict[str, Source] = {}
"""Sources that this process is allowed to run, by hash."""


def is_reference(text: str) -> bool:
    """Return whether a string is a plug-in reference such as ``mine.py:my_sgd``.

    The location must contain a dot; otherwise the string would look like a graph name
    with an argument. Entry points of installed packages may omit the dot.
    """
    found = REFERENCE.fullmatch(text)
    return found is not None and "." in found["place"]


def is_pinned(name: str) -> bool:
    """Return whether a name has the form of a pinned plug-in name."""
    return re.fullmatch(PINNED, name) is not None


def is_known(name: str) -> bool:
    """Return whether a pinned name refers to code that this process may run."""
    return is_pinned(name) and _digest(name) in _known


def pin(reference: str, folder: Path | None = None) -> str:
    """Return a plug-in's pinned name, such as ``my_sgd@3fa2c17b``, without running it.

    Parameters
    ----------
    reference : str
        For example ``mine.py:my_sgd`` or ``package.module:my_sgd``.
    folder : Path, optional
        Directory searched for a relative path before the working directory.

    Raises
    ------
    ConfigError
        If there is no such file or module.
    """
    found = REFERENCE.fullmatch(reference)
    if found is None:
        raise ConfigError(
            f"{reference!r} is not a plug-in reference: write 'file.py:name' or "
            "'package.module:name'"
        )
    place, name, more = found["place"], found["name"], found["more"] or ""
    if place.lower().endswith(".py") and not place.endswith(".py"):
        raise ConfigError(
            f"the name of the plug-in file {place} must end in lowercase .py: rename it"
        )
    source = _current_source(place, folder)
    digest = source_digest(source)
    _known[digest] = source
    return f"{name}@{digest}{more}"


def source_digest(source: Source) -> str:
    """Return the hash for a pinned name, covering the source and imported modules."""
    imports = (
        f"\0{name}\0{value}" for name, value in sorted((source.imports or {}).items())
    )
    content = source.text + "".join(imports)
    return hashlib.sha256(content.encode()).hexdigest()[:DIGITS]


def load(name: str) -> Any:
    """Return the object identified by a pinned name or a plug-in reference.

    Raises
    ------
    ConfigError
        If the source is unavailable, fails to import, or does not define the name.
    """
    if ":" in name:
        name = pin(name)
    attribute, digest = name.partition("@")[0], _digest(name)
    if digest not in _known:
        raise ConfigError(
            f"the source code of {name} is missing or has changed: run the trial from "
            "its trace, which contains the source"
        )
    found = getattr(_imported(digest), attribute, None)
    if found is None:
        raise ConfigError(f"{_known[digest].place} does not define {attribute}")
    return found


def place_of(name: str) -> str:
    """Return the file path or module name of a known plug-in, for messages."""
    return _known[_digest(name)].place


def reference_to(name: str) -> str:
    """Convert a known pinned name to a reference; return other names unchanged."""
    if not is_known(name):
        return name
    return f"{place_of(name)}:{name.partition('@')[0]}"


def used(values: Iterable[Any]) -> dict[str, Source]:
    """Return the sources of all plug-ins named in the given values, by hash."""
    found = {}
    for value in values if _known else ():
        if isinstance(value, str) and (match := NAMED.fullmatch(value)):
            digest = _digest(match["name"])
            found[digest] = _known[digest]
    return found


def trust(sources: Mapping[str, Source]) -> None:
    """Allow a trial's plug-ins to run; call only if the user asked to run the trial."""
    _known.update(sources)


def recognize(sources: Mapping[str, Source]) -> None:
    """Trust those sources whose file or module is on this machine, unchanged.

    This imports packages that the sources name. Never call it to read results.
    """
    for digest, source in sources.items():
        if digest not in _known:
            with suppress(ConfigError):
                here = _text_at(source.place)
                if here == source.text:
                    _known[digest] = source


def _digest(name: str) -> str:
    return name.partition("@")[2]


def _current_source(place: str, folder: Path | None) -> Source:
    """Return a plug-in as it is on disk, and evict outdated modules that it imports."""
    from dsgd_bench.plugins.dependencies import module_hash

    file = _file(place, folder) if place.endswith(".py") else None
    modules = _evict_edited(file.place, file.text) if file else _evict_edited(place, "")
    source = file or _module_text(place)
    imports = {
        name: module_hash(path)
        for name, path in modules.items()
        if name != place and path.stat().st_size  # an empty __init__.py adds nothing
    }
    return Source(source.place, source.text, imports)


def _check_imports(source: Source) -> None:
    """Reject imported modules that differ from those the study was read with.

    A module that is missing on this host is accepted; the plug-in fails later if it
    imports that module.
    """
    from dsgd_bench.plugins.dependencies import extra_folder, find_module, module_hash

    extra = extra_folder(source.place, source.text)
    for name, expected in (source.imports or {}).items():
        if module_hash(find_module(name, extra)) not in ("", expected):
            raise ConfigError(
                f"{source.place} imports the module {name}, which has changed since "
                "the study was read: restore that version, or run the study again"
            )


def _evict_edited(place: str, text: str) -> dict[str, Path]:
    """Evict a plug-in's modules if one was edited; return their files by name."""
    from dsgd_bench.plugins import (
        dependencies,
        reloading,  # few ranks need them
    )

    importlib.invalidate_caches()  # a module may have been created a moment ago
    modules = dependencies.user_modules(place, text)
    reloading.evict_edited(modules)
    return modules


def _file(place: str, folder: Path | None) -> Source:
    path = Path(place).expanduser()
    tried = [folder / path] if folder else []
    for candidate in (*tried, path):
        if candidate.is_file():
            whole = candidate.resolve()
            return Source(str(whole), _text_at(str(whole)))
    where = " or ".join(dict.fromkeys(str(p.parent.resolve()) for p in (*tried, path)))
    raise ConfigError(f"there is no file {path.name} in {where}: give its full path")


def _text_at(place: str) -> str:
    """Return the source of a file or an installed module."""
    if not place.endswith(".py"):
        return _module_text(place).text
    try:
        return user_text.read(Path(place))
    except ConfigError as error:
        raise ConfigError(f"{place} {error}") from None


def _module_text(place: str) -> Source:
    try:
        spec = importlib.util.find_spec(place)
    except Exception as error:  # find_spec imports the parent packages
        absent = error.name if isinstance(error, ModuleNotFoundError) else None
        if absent is None or not f"{place}.".startswith(f"{absent}."):
            raise _failure(place, error) from error
        spec = None
    if spec is None or not spec.origin or not spec.origin.endswith(".py"):
        raise ConfigError(
            f"there is no module {place} in this environment: install it for every "
            "rank, or refer to a file as 'file.py:name'"
        )
    return Source(place, _text_at(spec.origin))


@cache
def _imported(digest: str) -> ModuleType:
    """Return the module for a source hash, executing it once per process."""
    source = _known[digest]
    if source.imports:
        _check_imports(source)
    if not sys.modules.keys().isdisjoint((source.place, *(source.imports or ()))):
        _evict_edited(source.place, source.text)
    if source.place.endswith(".py"):
        return _run(source, f"dsgd_bench_own_{digest}")
    if _text_at(source.place) != source.text:
        raise ConfigError(
            f"the module {source.place} differs from the version with which the study "
            "was read: install the same version for every rank"
        )
    try:
        return importlib.import_module(source.place)
    except Exception as error:  # user code may raise anything
        raise _failure(source.place, error) from error


def _run(source: Source, name: str) -> ModuleType:
    """Execute source as a new module whose lines appear in tracebacks on any host."""
    module = ModuleType(name)
    module.__file__, module.__package__ = source.place, ""
    lines = source.text.splitlines(keepends=True)
    linecache.cache[source.place] = (len(source.text), None, lines, source.place)
    sys.modules[name] = module  # classes look up their defining module there
    try:
        exec(compile(source.text, source.place, "exec"), module.__dict__)
    except (Exception, SystemExit) as error:  # user code may raise anything
        del sys.modules[name]
        raise _failure(source.place, error) from error
    return module


def _failure(place: str, error: BaseException) -> ConfigError:
    """Return a `ConfigError` that describes a plug-in's failure and names the line."""
    frames = traceback.extract_tb(error.__traceback__)
    lines = [frame.lineno for frame in frames if frame.filename == place]
    lines += [error.lineno] if isinstance(error, SyntaxError) else []
    at = f", line {lines[-1]}," if lines else ""
    return ConfigError(f"{place}{at} fails with {said(error)}: {_remedy(place, error)}")


def _remedy(place: str, error: BaseException) -> str:
    """Return advice on how to fix an error in a plug-in."""
    if not place.endswith(".py") or not isinstance(error, ImportError):
        return "fix the error"
    folder, top = Path(place).parent, (error.name or "").partition(".")[0]
    if not top and "relative import" in str(error):
        return (
            "a plug-in file is not loaded as part of a package; refer to it as "
            "'package.module:name'"
        )
    beside = top and ((folder / f"{top}.py").is_file() or (folder / top).is_dir())
    if beside and isinstance(error, ModuleNotFoundError) and top not in sys.modules:
        return (
            f"{top} is in the same folder, but only one file is sent to the ranks; put "
            f"the code in one file, install it as a package, or add {folder} to "
            "PYTHONPATH"
        )
    return "fix the error"


def said(error: BaseException) -> str:
    """Return the type of an exception and the first line of its message."""
    text = str(error).strip().partition("\n")[0]
    return f"{type(error).__name__}: {text}" if text else type(error).__name__

"""Plug-in loading: locating user code, pinning it to its source, and importing it.

A study refers to a plug-in as ``mine.py:my_sgd``. A trial uses the pinned name
``my_sgd@3fa2c17b``, which contains a hash of the file, and stores the source. As a
result, editing the file yields new trials, every rank runs the same source on any host,
and a trial can be repeated from its results folder alone.

The hash also covers the user's modules that the plug-in imports, and the trial stores
them too. `pin` finds those of import statements, and `add_built_modules` adds those
that building a problem has loaded. The code runs in a `project.Project`.

Code is loaded only after `pin` or `trust` has allowed it. Reading results never calls
these functions.
"""

import hashlib
import importlib
import importlib.util
import os
import re
import sys
import traceback
from collections.abc import Iterable, Mapping
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any

from dsgd_bench.errors import ConfigError, DsgdError
from dsgd_bench.io import user_text
from dsgd_bench.plugins import opened_files
from dsgd_bench.plugins.cpu_mask import preserve_cpu_mask
from dsgd_bench.spec.schema import did_you_mean
from dsgd_bench.spec.source import HASH_DIGITS, PINNED_NAME_PATTERN, PluginSource

if TYPE_CHECKING:
    from dsgd_bench.plugins.project import Project

REFERENCE = re.compile(
    r"(?P<place>[^:]+\.(?i:py)|[A-Za-z_][\w.]*):(?P<name>[A-Za-z_]\w*)(?P<more>:.*)?"
)
"""A plug-in reference: location, name, and optional arguments such as a graph's."""

PINNED_WITH_ARGUMENTS = re.compile(rf"(?P<name>{PINNED_NAME_PATTERN})(?P<more>:.*)?")

_trusted_sources: dict[str, PluginSource] = {}
"""Sources that this process is allowed to run, by hash."""

_frozen_sources: dict[str, PluginSource] = {}
"""Sources that take the place of their files, by the file's absolute path."""

_projects: dict[str, "Project"] = {}
"""The context of each plug-in that has run in this process, by hash."""

_modules: dict["Project", ModuleType] = {}
"""The module that defines each of them."""

_builds: dict[str, set[bytes]] = {}
"""Hash of a source that was read from disk -> the problems whose modules it covers."""

_NO_PROJECT = nullcontext()

EXIT_REMEDY = (
    "the file gets no command-line options, so give each a default, and keep the "
    'script\'s own work under if __name__ == "__main__"'
)
"""The advice if a plug-in exits, as ``argparse`` does without a required option."""


def is_reference(text: str) -> bool:
    """Return whether a string is a plug-in reference such as ``mine.py:my_sgd``.

    The location must contain a dot; otherwise the string would look like a graph name
    with an argument. Entry points of installed packages may omit the dot.
    """
    match = REFERENCE.fullmatch(text)
    return match is not None and "." in match["place"]


def is_pinned(name: str) -> bool:
    """Return whether a name has the form of a pinned plug-in name."""
    return re.fullmatch(PINNED_NAME_PATTERN, name) is not None


def is_trusted(name: str) -> bool:
    """Return whether a pinned name refers to code that this process may run."""
    return is_pinned(name) and _digest_of(name) in _trusted_sources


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
    match = REFERENCE.fullmatch(reference)
    if match is None:
        raise ConfigError(
            f"{reference!r} is not a plug-in reference: write 'file.py:name' or "
            "'package.module:name'"
        )
    location, name, arguments = match["place"], match["name"], match["more"] or ""
    if location.lower().endswith(".py") and not location.endswith(".py"):
        raise ConfigError(
            f"the name of the plug-in file {location} must end in lowercase .py: "
            "rename it"
        )
    source = _current_source(location, folder)
    digest = source_digest(source)
    _trusted_sources[digest] = source
    if source.place not in _frozen_sources:
        _builds[digest] = set()
        _forget_outdated(source, digest)
    return f"{name}@{digest}{arguments}"


def needs_build(digest: str, problem: bytes) -> bool:
    """Return whether a problem may load modules that a plug-in's hash lacks.

    A source from a trial or a job is complete, and is never compared with the files.
    """
    return digest in _builds and problem not in _builds[digest]


def add_built_modules(digest: str, problems: Iterable[bytes]) -> str:
    """Return a plug-in's hash with the modules that building `problems` has loaded."""
    from dsgd_bench.plugins.stored_modules import add_modules

    _builds[digest].update(problems)
    project = _find_project(digest)
    source = add_modules(_trusted_sources[digest], project.find_built_modules())
    complete = source_digest(source)
    _trusted_sources[complete], _builds[complete] = source, _builds[digest]
    _projects[complete] = project  # a module may fail if it is executed twice
    return complete


def running(name: str) -> AbstractContextManager[None]:
    """Return the context for calls of a plug-in; it has no effect for other names.

    Names that share one execution of a file get the same object.
    """
    if is_reference(name):
        name = pin(name)
    return _find_project(_digest_of(name)) if is_trusted(name) else _NO_PROJECT


def building(name: str) -> AbstractContextManager[None]:
    """Return the context in which a plug-in builds its model and data."""
    if is_reference(name):
        name = pin(name)
    if not is_trusted(name):
        return _NO_PROJECT
    return _find_project(_digest_of(name)).building()


def list_working_folders(digests: Iterable[str]) -> list[Path]:
    """Return the directories to which loaded plug-ins have changed."""
    projects = (_projects[digest] for digest in digests if digest in _projects)
    return [Path(x.working_folder) for x in projects if x.working_folder]


def list_unhashed(sources: Mapping[str, PluginSource]) -> list[Path]:
    """Return the files of the modules that plug-ins have loaded, but hashes lack."""
    from dsgd_bench.plugins.stored_modules import select_unhashed

    found: set[Path] = set()
    for digest in sources.keys() & _projects.keys():
        paths = {name: x.path for name, x in _projects[digest].loaded.items()}
        found.update(select_unhashed(sources[digest], paths).values())
    return sorted(found)


def list_opened(digests: Iterable[str]) -> list[opened_files.OpenedFiles]:
    """Return the files that the import of each loaded plug-in has opened."""
    return [_projects[digest].opened for digest in digests if digest in _projects]


def list_imported_versions(digests: Iterable[str]) -> dict[str, str]:
    """Return the version of each library that loaded plug-ins have imported."""
    versions = {}
    for digest in _projects.keys() & digests:
        names = _projects[digest].list_imported() - sys.stdlib_module_names
        for name in sorted(names - {"dsgd_bench"}):
            members = getattr(sys.modules.get(name), "__dict__", {})
            if isinstance(version := members.get("__version__"), str):
                versions[name] = str(version)
    return versions


def reload_outdated(digests: Iterable[str]) -> None:
    """Let those plug-ins load anew whose import has read a file that was edited."""
    for digest in _projects.keys() & digests:
        _forget_outdated(_projects[digest].source, digest)


def source_digest(source: PluginSource) -> str:
    """Return the hash for a pinned name, covering the source and imported modules."""
    imports = (
        f"\0{name}\0{value}" for name, value in sorted((source.imports or {}).items())
    )
    content = source.text + "".join(imports)
    return hashlib.sha256(content.encode()).hexdigest()[:HASH_DIGITS]


def load(name: str) -> Any:
    """Return the object identified by a pinned name or a plug-in reference.

    Raises
    ------
    ConfigError
        If the source is unavailable, fails to import, or does not define the name.
    """
    if ":" in name:
        name = pin(name)
    attribute, digest = name.partition("@")[0], _digest_of(name)
    if digest not in _trusted_sources:
        raise ConfigError(
            f"the source code of {name} is missing or has changed: run the trial from "
            "its trace, in its results folder"
        )
    module = _import_source(digest)
    plugin = getattr(module, attribute, None)
    if plugin is None:
        callables = [key for key, value in vars(module).items() if callable(value)]
        raise ConfigError(
            f"{_trusted_sources[digest].place} does not define {attribute}"
            f"{did_you_mean(attribute, callables)}"
        )
    return plugin


def location_of(name: str) -> str:
    """Return the file path or module name of a known plug-in, for messages."""
    return _trusted_sources[_digest_of(name)].place


def reference_to(name: str) -> str:
    """Convert a known pinned name to a reference; return other names unchanged."""
    if not is_trusted(name):
        return name
    return f"{location_of(name)}:{name.partition('@')[0]}"


def format_name(name: str) -> str:
    """Return a name for a message; a pinned one gets its file's name, not its hash."""
    return repr(Path(reference_to(name)).name if is_trusted(name) else name)


def sources_used_by(values: Iterable[Any]) -> dict[str, PluginSource]:
    """Return the sources of all plug-ins named in the given values, by hash."""
    sources = {}
    for value in values if _trusted_sources else ():
        if isinstance(value, str) and (match := PINNED_WITH_ARGUMENTS.fullmatch(value)):
            digest = _digest_of(match["name"])
            sources[digest] = _trusted_sources[digest]
    return sources


def trust(sources: Mapping[str, PluginSource]) -> None:
    """Allow a trial's plug-ins to run; call only if the user asked to run the trial."""
    _trusted_sources.update(x for x in sources.items() if not x[1].is_hashed)


def freeze(sources: Iterable[PluginSource]) -> None:
    """Let `pin` take these sources, whatever their files contain by now."""
    _frozen_sources.update((source.place, source) for source in sources)


def trusted_sources() -> dict[str, PluginSource]:
    """Return the sources that this process may run, for a process that it starts."""
    return dict(_trusted_sources)


def _digest_of(name: str) -> str:
    return name.partition("@")[2]


def _find_project(digest: str) -> "Project":
    from dsgd_bench.plugins.project import Project  # few ranks need it

    if digest not in _projects:
        source = _trusted_sources[digest]
        if not sys.modules.keys().isdisjoint((source.place, *(source.imports or ()))):
            _evict_edited(source.place, source.text)
        _projects[digest] = Project(source, is_scanned=digest in _builds)
    return _projects[digest]


def _forget_outdated(source: PluginSource, digest: str) -> None:
    """Let a plug-in load anew if a module that its hash lacks may now be another."""
    from dsgd_bench.plugins import reloading

    project = _projects.get(digest)
    if project and project.source.place == source.place and not project.is_outdated():
        return
    for earlier in _projects.values():
        if earlier.source.place == source.place:
            # A registry imports its entries only when it is executed.
            reloading.evict(earlier.list_shared_unscanned())
    _projects.pop(digest, None)


def _current_source(location: str, folder: Path | None) -> PluginSource:
    """Return a plug-in as it is on disk, and evict outdated modules that it imports."""
    from dsgd_bench.plugins.stored_modules import add_modules

    file = _read_file_source(location, folder) if location.endswith(".py") else None
    if frozen := _frozen_sources.get(file.place if file else location):
        return frozen
    importlib.invalidate_caches()  # a module may have been created a moment ago
    if file is None:
        root, path = _locate_module(location, folder)
        source = PluginSource(location, _read_source_text(str(path)))
        return add_modules(source, _evict_edited(location, "", root))
    name, root = _find_package(file)
    return add_modules(file, _evict_edited(name, file.text, root))


def _find_package(file: PluginSource) -> tuple[str, Path | None]:
    """Return a file's module name and root if it imports relatively; else its path."""
    from dsgd_bench.plugins.dependencies import count_relative_levels

    path, levels = Path(file.place), count_relative_levels(file.text)
    for root in path.parents[levels:] if levels else ():
        if not (root / "__init__.py").is_file():
            return ".".join(path.relative_to(root).with_suffix("").parts), root
    return file.place, None


def _check_imports(source: PluginSource) -> None:
    """Reject modules that are not stored, and differ from those of the study.

    A module that is missing on this host is accepted; the plug-in fails later if it
    imports that module.
    """
    from dsgd_bench.plugins.dependencies import find_module, module_hash
    from dsgd_bench.plugins.stored_modules import locate_stored

    stored = locate_stored(source)
    for name, expected in (source.imports or {}).items():
        if name in stored:
            continue
        if module_hash(find_module(name, source.place)) not in ("", expected):
            raise ConfigError(
                f"{source.place} imports the module {name}, which has changed since "
                "the study was read: restore that version, or run the study again"
            )
    is_installed = not source.place.endswith(".py") and source.place not in stored
    if is_installed and _read_source_text(source.place) != source.text:
        raise ConfigError(
            f"the module {source.place} differs from the version with which the study "
            "was read: install the same version for every rank"
        )


def _evict_edited(
    location: str, text: str, root: Path | None = None
) -> dict[str, Path]:
    """Evict a plug-in's modules if one was edited; return their files by name."""
    from dsgd_bench.plugins import dependencies, reloading  # few ranks need them

    modules = dependencies.user_modules(location, text, root)
    reloading.evict_edited(modules)
    return modules


def _read_file_source(location: str, folder: Path | None) -> PluginSource:
    path = Path(location).expanduser()
    candidates = [folder / path] if folder else []
    for candidate in (*candidates, path):
        if frozen := _frozen_sources.get(os.path.realpath(candidate)):
            return frozen  # its file may be gone
        if candidate.is_file():
            absolute = candidate.resolve()
            return PluginSource(str(absolute), _read_source_text(str(absolute)))
    folders = " or ".join(
        dict.fromkeys(str(p.parent.resolve()) for p in (*candidates, path))
    )
    raise ConfigError(
        f"there is no file {path.name} in {folders}: give its full path, or create it"
        " from a template with `dsgd-bench new`"
    )


def _read_source_text(location: str) -> str:
    """Return the source of a file or a module."""
    if not location.endswith(".py"):
        location = str(_locate_module(location)[1])
    try:
        return user_text.read(Path(location))
    except ConfigError as error:
        raise ConfigError(f"{location} {error}") from None


def _locate_module(
    module_name: str, folder: Path | None = None
) -> tuple[Path | None, Path]:
    """Return the folder that `sys.path` lacks for a module, if any, and its file."""
    from dsgd_bench.plugins.dependencies import find_module

    if find_module(module_name) is None:
        for root in (folder or Path()).resolve(), Path.cwd():
            path = find_module(module_name, str(root / "__main__.py"))
            if path and path.suffix == ".py":
                return root, path
    try:
        spec = importlib.util.find_spec(module_name)
    except Exception as error:  # find_spec imports the parent packages
        missing = error.name if isinstance(error, ModuleNotFoundError) else None
        if missing is None or not f"{module_name}.".startswith(f"{missing}."):
            raise _plugin_error(module_name, error) from error
        spec = None
    if spec is None or not spec.origin or not spec.origin.endswith(".py"):
        raise ConfigError(
            f"there is no module {module_name} in this environment or in {Path.cwd()}: "
            "install it for every rank, or refer to a file as 'file.py:name'"
        )
    return None, Path(spec.origin)


def _import_source(digest: str) -> ModuleType:
    """Return the module for a source hash, executing it once per process."""
    project = _find_project(digest)
    if project not in _modules:
        source = project.source
        _check_imports(source)
        try:
            observed = opened_files.observe(project.opened)
            with preserve_cpu_mask(), observed, project.building():
                module = project.import_plugin()
        except (Exception, SystemExit) as error:  # user code may raise anything
            del _projects[digest]
            raise _plugin_error(source.place, error) from error
        _modules[project] = module
    return _modules[project]


def _plugin_error(location: str, error: BaseException) -> ConfigError:
    """Return a `ConfigError` that describes a plug-in's failure and names the line."""
    place = locate_exception(error, location)
    subject = f"{place[0]}, line {place[1]}," if place else location
    return ConfigError(
        f"{subject} fails with {describe_exception(error)}: {_remedy(location, error)}"
    )


def _remedy(location: str, error: BaseException) -> str:
    """Return advice on how to fix an error in a plug-in."""
    if isinstance(error, SystemExit):
        return EXIT_REMEDY
    if not location.endswith(".py") or not isinstance(error, ImportError):
        return "fix the error"
    is_local = error.name and Path(error.name.partition(".")[0]).is_dir()
    if is_local or "relative import" in str(error):
        return (
            "if the file is part of a package, refer to it as 'package.module:name' "
            "in the project's root folder"
        )
    return "fix the error"


def describe_failure(error: Exception) -> str:
    """Return the message of a `DsgdError`, or else `describe_exception`."""
    return str(error) if isinstance(error, DsgdError) else describe_exception(error)


def describe_exception(error: BaseException) -> str:
    """Return an exception in one line, with the cause that a library has wrapped."""
    causes = _list_causes(error)
    outer, inner = _summarize(error), _summarize(causes[-1])
    if len(causes) == 1 or inner.partition(": ")[2] in outer:
        return outer
    return f"{outer.rstrip('.')}; caused by {inner}"


def locate_exception(error: BaseException, plugin: str) -> tuple[str, int] | None:
    """Return the innermost file and line of the user's in an exception's causes."""
    from dsgd_bench.plugins.dependencies import is_user_file

    places: list[tuple[str, int]] = []
    for cause in _list_causes(error):
        for frame, line in traceback.walk_tb(cause.__traceback__):
            places.append((frame.f_code.co_filename, line))
        if isinstance(cause, SyntaxError) and cause.filename and cause.lineno:
            places.append((cause.filename, cause.lineno))
    for file, line in reversed(places):
        is_source = file.endswith(".py") and Path(file).is_absolute()
        if file == plugin or (is_source and is_user_file(file, plugin)):
            return file, line
    return None


def format_place(error: BaseException, plugin: str = "") -> str:
    """Return " at net.py, line 3" for an exception in the user's code, or else ""."""
    place = locate_exception(error, plugin)
    return f" at {Path(place[0]).name}, line {place[1]}" if place else ""


def _list_causes(error: BaseException) -> list[BaseException]:
    """Return an exception and those from which it was raised, the outermost first."""
    causes = [error]
    while (cause := causes[-1].__cause__) is not None and cause not in causes:
        causes.append(cause)
    return causes


def _summarize(error: BaseException) -> str:
    """Return an exception's type and first line, and the second after a colon."""
    text, _, rest = str(error).strip().partition("\n")
    if text.endswith(":") and rest:
        text += " " + rest.strip().partition("\n")[0]
    return f"{type(error).__name__}: {text}" if text else type(error).__name__

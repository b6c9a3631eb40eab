"""The workload function of an offer, ``NAME.py``, and the user's modules behind it."""

import importlib.util
import os
import re
import sys
from pathlib import Path
from types import ModuleType

from dsgd_bench.errors import ConfigError
from dsgd_bench.plugins import dependencies
from dsgd_bench.pytorch.offer import OFFER_VARIABLE, offer_file

HEADING = '"""A workload from Workload.offer(). Another offer replaces this file."""'

SOURCE = """{heading}

import os
import sys
from pathlib import Path

from dsgd_bench.pytorch import Workload

# The script's module path and working directory.
FOLDER = Path(__file__).parent
sys.path[:0] = [os.path.normpath(FOLDER / entry) for entry in {entries!r}]
os.chdir(FOLDER / {working_folder!r})


def make(objects: str = {objects!r}):
    return Workload.load(FOLDER / objects)
"""


def format_source(folder: Path, base: Path, objects: str) -> str:
    """Return the text of a file in `base` that loads the job of a script's `folder`."""
    return SOURCE.format(
        heading=HEADING,
        entries=[os.path.relpath(entry, base) for entry in _list_path_entries(folder)],
        working_folder=os.path.relpath(Path.cwd(), base),
        objects=objects,
    )


def find_folder(script: str) -> Path:
    """Return the folder from which the script imports the user's modules."""
    path = Path(script).resolve()
    if path.suffix != ".py" or not dependencies.is_user_file(str(path), str(path)):
        return Path.cwd()  # a notebook, or an installed program
    spec = getattr(sys.modules["__main__"], "__spec__", None)  # set by python -m
    return path.parents[spec.name.count(".") if spec else 0]


def check_name(name: str, folder: Path) -> None:
    """Raise `ConfigError` if an offer of this name would harm the user's files."""
    remedy = f"use another name, such as {OFFER_VARIABLE}=my_job"
    if not re.fullmatch(r"[\w-]{1,100}", name):
        raise ConfigError(
            f"{OFFER_VARIABLE} is {name!r:.120}, which is not a file's name without "
            f"a folder and a suffix: {remedy}"
        )
    source, objects = folder / f"{name}.py", folder / f"{name}.pt"
    is_own_source = (dependencies.read_module(source) or "").startswith(HEADING)
    is_own_objects = False
    if objects.is_file() and os.access(objects, os.R_OK):
        is_own_objects = offer_file.read_header(objects) is not None
        is_own_objects |= is_own_source and offer_file.is_truncated(objects)
    for path, is_own in (source, is_own_source), (objects, is_own_objects):
        if os.path.lexists(path) and not is_own:
            raise ConfigError(f"the offer would overwrite {path}: {remedy}")
    is_module = name in sys.modules or importlib.util.find_spec(name)
    if is_module and not is_own_source:
        raise ConfigError(f"{source} would hide the module {name}: {remedy}")


def list_user_modules(folder: Path) -> list[ModuleType]:
    """Return the imported modules that belong to the user, and not to a library."""
    script, modules = str(folder / "__main__.py"), []
    for name, module in list(sys.modules.items()):
        members = getattr(module, "__dict__", {})
        file = members.get("__file__")
        is_named = (
            issubclass(type(module), ModuleType) and members.get("__name__") == name
        )
        if not is_named or name.startswith("__") or not isinstance(file, str):
            continue
        if Path(file).is_file() and dependencies.is_user_file(file, script):
            modules.append(module)
    return modules


def _list_path_entries(folder: Path) -> list[Path]:
    """Return the entries of `sys.path` with the script and the user's modules."""
    used = {folder}
    for module in list_user_modules(folder):
        path = Path(str(module.__file__)).absolute()
        depth = module.__name__.count(".") + (path.name == "__init__.py")
        used.update(parent.resolve() for parent in path.parents[depth : depth + 1])
    entries = dict.fromkeys(Path(entry).resolve() for entry in sys.path)
    return [entry for entry in entries if entry in used]

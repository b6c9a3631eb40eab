"""The saving of a running script's workload, which ends the script.

The script starts once, under its own launcher, so its batch and accumulation are those
of its real job. A study then sees an ordinary workload function with one input file.
"""

import atexit
import importlib.util
import os
import re
import shlex
import sys
from dataclasses import replace
from pathlib import Path
from typing import NoReturn

from torch import distributed
from torch.utils.data import DataLoader

from dsgd_bench.errors import ConfigError, DsgdError
from dsgd_bench.host import environment
from dsgd_bench.io import files, printing
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.plugins import dependencies, loader
from dsgd_bench.problems.pytorch.script_objects.recording import Recording, is_stream
from dsgd_bench.problems.pytorch.user_code import UserCode
from dsgd_bench.problems.pytorch.workload import Workload
from dsgd_bench.problems.pytorch.workload_loader import (
    normalize_workload,
    read_settings,
)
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


class _Script(UserCode):
    def error(self, fault: str, remedy: str) -> ConfigError:
        return ConfigError(f"the offered workload {fault}: {remedy}")


def save_and_exit(workload: Workload, name: str) -> NoReturn:
    """On rank 0, write NAME.py and NAME.pt beside the script; end every rank."""
    atexit.register(_leave_process_group)
    try:
        rank, ranks = _read_world()
        if rank == 0:
            # One process shows nothing about the size of the user's job.
            if workload.ranks is None and ranks > 1:
                workload = replace(workload, ranks=ranks)
            _save(workload, name)
    except DsgdError as error:
        printing.print_stderr(f"dsgd-bench: error: {error}")
        sys.exit(1)
    sys.exit(0)


def _read_world() -> tuple[int, int]:
    """Return the rank and the world size, even before the script has joined."""
    if distributed.is_available() and distributed.is_initialized():
        return distributed.get_rank(), distributed.get_world_size()
    if ranks := environment.read_integer("WORLD_SIZE", os.environ):
        return environment.read_integer("RANK", os.environ) or 0, ranks
    return environment.launcher_rank() or 0, environment.launcher_world_size() or 1


def _leave_process_group() -> None:
    """Destroy the script's group, unless its own ``finally`` has done so."""
    if distributed.is_available() and distributed.is_initialized():
        distributed.destroy_process_group()


def _save(offered: Workload, name: str) -> None:
    script = getattr(sys.modules["__main__"], "__file__", "")
    code = _Script("", script)
    folder = _find_folder(script)
    source, objects = folder / f"{name}.py", folder / f"{name}.pt"
    _check_name(name, source, objects)
    workload = normalize_workload(offered, name, code, records_streams=True)
    _check_parameters(workload, code)
    text = SOURCE.format(
        heading=HEADING,
        entries=_list_path_entries(folder),
        working_folder=os.path.relpath(Path.cwd(), folder),
        objects=objects.name,
    )
    try:
        with files.atomic_replace(objects) as scratch:
            scratch.touch(mode=0o600)  # the script's objects may hold its secrets
            _write_objects(workload, scratch, code)
            files.write_text(source, text)
    except OSError as error:
        raise ConfigError(
            f"{objects} cannot be written ({error.strerror}): start a copy of the "
            "script in a folder that is writable and has space"
        ) from None

    command = ["dsgd-bench", "run", "sweep", "--workload"]
    command.append(f"{os.path.relpath(source)}:make")
    train = offered.train
    if isinstance(train, DataLoader) and train.num_workers and not is_stream(train):
        command += ["--set", f"compute.loaders={train.num_workers}"]
    megabytes = objects.stat().st_size / 1e6
    printing.print_line(
        f"Saved {objects} ({megabytes:,.1f} MB): {_describe(workload)}."
    )
    printing.print_line(f"next: {shlex.join(command)}")


def _find_folder(script: str) -> Path:
    """Return the folder from which the script imports the user's modules."""
    path = Path(script).resolve()
    if path.suffix != ".py" or not dependencies.is_user_file(str(path), str(path)):
        return Path.cwd()  # a notebook, or an installed program
    spec = getattr(sys.modules["__main__"], "__spec__", None)  # set by python -m
    return path.parents[spec.name.count(".") if spec else 0]


def _check_name(name: str, source: Path, objects: Path) -> None:
    remedy = f"use another name, such as {OFFER_VARIABLE}=my_job"
    if not re.fullmatch(r"[\w-]{1,100}", name):
        raise ConfigError(
            f"{OFFER_VARIABLE} is {name!r:.120}, which is not a file's name without "
            f"a folder and a suffix: {remedy}"
        )
    is_own_source = (dependencies.read_module(source) or "").startswith(HEADING)
    is_own_objects = objects.is_file() and os.access(objects, os.R_OK)
    is_own_objects = is_own_objects and offer_file.read_header(objects) is not None
    for path, is_own in (source, is_own_source), (objects, is_own_objects):
        if os.path.lexists(path) and not is_own:
            raise ConfigError(f"the offer would overwrite {path}: {remedy}")
    is_module = name in sys.modules or importlib.util.find_spec(name)
    if is_module and not is_own_source:
        raise ConfigError(f"{source} would hide the module {name}: {remedy}")


def _check_parameters(workload: Workload, code: UserCode) -> None:
    parameters = list(workload.model.parameters())
    if any(type(p).__module__.startswith("torch.distributed.") for p in parameters):
        raise code.error(
            "has a sharded model", "create the Workload before the model is sharded"
        )
    if any(p.is_cuda for p in parameters) and not read_settings(workload).precision:
        raise code.error(
            "is on a GPU, but has no precision",
            'give precision="bfloat16" for autocast, or "tf32" or "float32"',
        )


def _list_path_entries(folder: Path) -> list[str]:
    """Return the entries of `sys.path` with the user's modules, as relative paths."""
    script, used = str(folder / "__main__.py"), set[Path]()
    for name, module in list(sys.modules.items()):
        file = getattr(module, "__dict__", {}).get("__file__")
        if isinstance(file, str) and dependencies.is_user_file(file, script):
            path = Path(file).absolute()
            depth = name.count(".") + (path.name == "__init__.py")
            used.update(parent.resolve() for parent in path.parents[depth : depth + 1])
    entries = dict.fromkeys(Path(entry).resolve() for entry in sys.path)
    return [os.path.relpath(entry, folder) for entry in entries if entry in used]


def _write_objects(workload: Workload, path: Path, code: UserCode) -> None:
    """Save the workload, and check that it can be loaded."""
    try:
        import cloudpickle
    except ImportError:
        raise code.error(
            "cannot be saved without cloudpickle", "pip install cloudpickle"
        ) from None
    main = sys.modules["__main__"]
    if main.__name__ != "__main__":  # multiprocessing's spawn has started this process
        cloudpickle.register_pickle_by_value(main)
    try:
        offer_file.write(workload, path)
        offer_file.read(path)
    except Exception as error:  # it pickles the user's objects
        if isinstance(error, OSError) and error.filename in (None, str(path)):
            raise
        raise code.error(
            f"cannot be saved ({loader.describe_exception(error)})",
            "open files and connections only when a sample is read, or give "
            "train=iter(loader) to record the batches",
        ) from None


def _describe(workload: Workload) -> str:
    parts = [pluralize(workload.ranks, "rank")] if workload.ranks else []
    if workload.batch:
        parts.append(f"batch {workload.batch}")
    parts.append(f"accumulation {workload.accumulation}")
    kind = "recorded samples" if isinstance(workload.train, Recording) else "samples"
    return ", ".join([*parts, f"{len(workload.train):,} {kind}"])

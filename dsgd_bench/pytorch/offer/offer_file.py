"""The file of an offered workload, ``NAME.pt``, which holds the user's code and data.

It is a ZIP archive of `torch.save`, whose comment has the format's version and those of
Python and PyTorch as JSON. Its pickle is a dictionary of a workload's fields. It names
no class of this package, so that these may move. Loading it executes code, so only the
workload function in ``NAME.py`` does that, and never a report.
"""

import json
import sys
import zipfile
from dataclasses import fields
from pathlib import Path
from typing import Any

import torch

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import formats
from dsgd_bench.problems.pytorch.script_objects.optimizer_recipe import (
    OptimizerPart,
    OptimizerRecipe,
)
from dsgd_bench.problems.pytorch.script_objects.recording import Recording
from dsgd_bench.problems.pytorch.workload import Workload
from dsgd_bench.pytorch.offer import OFFER_VARIABLE

REPEAT_OFFER = f"start the script with {OFFER_VARIABLE} again"


def write(workload: Workload, path: Path) -> None:
    """Save a normalized workload; the user's objects may raise any exception."""
    from dsgd_bench.pytorch.offer import pickler

    values = {field.name: getattr(workload, field.name) for field in fields(workload)}
    recordings, optimizers, compiled = {}, [], []
    for part in ("train", "validation"):
        if isinstance(values[part], Recording):
            recordings[part] = values.pop(part).columns
    if isinstance(workload.optimizer, OptimizerRecipe):
        optimizers = [vars(part) for part in values.pop("optimizer").parts]
    for module in workload.model.modules():  # a pickle forgets ``module.compile()``
        call = vars(module).get("_compiled_call_impl")
        if (options := pickler.read_compile_options(call)) is not None:
            compiled.append((module, options))
    content = {
        "fields": values,
        "recordings": recordings,
        "optimizers": optimizers,
        "compiled": compiled,
    }
    with path.open("wb") as file:
        torch.save(content, file, pickle_module=pickler, pickle_protocol=4)
    header = {formats.KEY: formats.OFFER.version, **read_versions()}
    with zipfile.ZipFile(path, "a") as archive:
        archive.comment = json.dumps(header).encode()


def read(path: Path) -> dict[str, Any]:
    """Return a new copy of the saved fields, on the CPU; processes share its pages.

    Raises
    ------
    ConfigError
        If the file is not an offer's, or is from another Python or PyTorch.
    """
    header = read_header(path)
    if header is None:
        fault = "is not an offered workload" if path.exists() else "does not exist"
        raise ConfigError(f"{path} {fault}: {REPEAT_OFFER}")
    formats.OFFER.check(header[formats.KEY], path)
    for name, version in read_versions().items():
        if header.get(name) != version:
            raise ConfigError(
                f"{path} was saved under {name} {header.get(name)}, but this is {name} "
                f"{version}: use the script's environment, or {REPEAT_OFFER} here"
            )
    content = torch.load(str(path), "cpu", weights_only=False, mmap=True)
    values: dict[str, Any] = content["fields"]
    for part, columns in content["recordings"].items():
        values[part] = Recording(columns)
    if parts := [OptimizerPart(**part) for part in content["optimizers"]]:
        values["optimizer"] = OptimizerRecipe(parts)
    for module, options in content["compiled"]:
        module.compile(**options)
    return values


def read_header(path: Path) -> dict[str, Any] | None:
    """Return the versions in an offer's file, without loading it; None for another."""
    try:
        with zipfile.ZipFile(path) as archive:
            header = json.loads(archive.comment)
    except (FileNotFoundError, IsADirectoryError, zipfile.BadZipFile, ValueError):
        return None
    is_offer = isinstance(header, dict) and {formats.KEY, "Python"} <= header.keys()
    return header if is_offer else None


def read_versions() -> dict[str, str]:
    """Return the releases on which pickled bytecode and modules depend."""
    return {
        "Python": f"{sys.version_info.major}.{sys.version_info.minor}",
        "PyTorch": ".".join(torch.__version__.split(".")[:2]),
    }

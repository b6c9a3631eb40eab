"""Rendering of job scripts from Jinja templates.

Every value that a template inserts is shell-quoted unless the template marks it
``safe``, so a value from a study or machine file cannot inject a command.
"""

import math
import os
import re
import shlex
import sys
import unicodedata
import uuid
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import jinja2
from markupsafe import Markup

from dsgd_bench.batch.groups import Group, Order
from dsgd_bench.errors import ConfigError

SCRIPT, TRIALS, MACHINE = "job.sh", "trials.txt", "machine"
"""Names in a job's folder: the script, the trial list and the machine file's folder."""

STUDY = "study"
"""Subfolder for a study file whose name could collide with other files of the job."""

NAME_LENGTH = 60
"""Maximum number of characters of the study's name that are used in a job name."""

UNPRINTED = ("Cc", "Cs", "Zl", "Zp")
"""Unprintable Unicode categories: controls, non-UTF-8 bytes and line separators."""


def fill(template: Path, values: Mapping[str, Any]) -> str:
    """Render a template with `values` and return the script.

    Raises
    ------
    ConfigError
        If the template has an error, or a value cannot be written into a script.
    """
    environment = jinja2.Environment(
        loader=jinja2.FileSystemLoader(template.parent),
        undefined=jinja2.StrictUndefined,
        autoescape=True,  # the `Markup` that `quoted` returns is not escaped again
        finalize=quoted,
        trim_blocks=True,
        lstrip_blocks=True,
        keep_trailing_newline=True,
    )
    try:
        return environment.get_template(template.name).render(values)
    except jinja2.TemplateError as error:
        where = getattr(error, "filename", None) or template
        line = f", line {error.lineno}" if hasattr(error, "lineno") else ""
        raise ConfigError(
            f"the template {where}{line} cannot be used: {error.message}"
        ) from None


def values(order: Order, group: Group, folder: Path) -> dict[str, Any]:
    """Return the template variables that are common to all batch systems."""
    return {
        "study": order.study.name,
        "trials": len(group.trials),
        "ranks": group.ranks,
        "restarts": group.batch.restarts,
        "preamble": group.batch.preamble,
        "stop_margin": math.ceil(order.machine.stop_margin),
        "launcher": order.machine.launcher[0],
        "here": os.getcwd(),  # noqa: PTH109 - a string, as in the shell
        "folder": folder,
        "python": sys.executable,
        "results": order.results,
        "study_file": study_place(order),
        "machine_file": order.machine_file.name,
        "changes": order.changes,
    }


def study_place(order: Order) -> str:
    """Return the path of the study file's copy, relative to the job's folder.

    A name that ends in ``.toml`` cannot collide with the other entries: the script, the
    trial list, subfolders, the record, logs, module lists and the stop file.
    """
    name = order.study.path.name
    return name if name.endswith(".toml") else f"{STUDY}/{name}"


def unique_name(order: Order, group: Group) -> str:
    """Return a unique job name, by which the job can be looked up.

    Special characters are replaced, since ``squeue --name`` splits names at commas.
    """
    study = re.sub(r"[^\w.+-]", "_", order.study.name, flags=re.ASCII)[:NAME_LENGTH]
    return f"{study}-{group.ranks}-{uuid.uuid4().hex[:12]}"


def quoted(value: Any) -> Markup:
    """Return a value quoted as a single shell word.

    Raises
    ------
    ConfigError
        If the value has line breaks or unprintable characters.
    """
    if isinstance(value, Markup):
        return value
    text = str(value)
    if any(unicodedata.category(letter) in UNPRINTED for letter in text):
        raise ConfigError(
            f"{text!r} cannot be used in a job script: it must be a single line of "
            "printable characters; rename it"
        )
    return Markup(shlex.quote(text) if text else "")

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
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from markupsafe import Markup

from dsgd_bench.batch.groups import Submission, TrialGroup
from dsgd_bench.errors import ConfigError
from dsgd_bench.io.escape import printable

SCRIPT_FILE, MACHINE_FOLDER = "job.sh", "machine"
"""Names in a job's folder: the script, the trial list and the machine file's folder."""

STUDY_FOLDER = "study"
"""Subfolder for a study file whose name could collide with other files of the job."""

MAX_NAME_LENGTH = 60
"""Maximum number of characters of the study's name that are used in a job name."""

UNPRINTABLE_CATEGORIES = ("Cc", "Cs", "Zl", "Zp")
"""Unprintable Unicode categories: controls, non-UTF-8 bytes and line separators."""

_RUN_COMMAND = re.compile(
    r"^([^#\n]*dsgd[_-]bench) run\b(?:.*\\\n)*.*?(?=[ \t]*&?[ \t]*$)", re.MULTILINE
)
"""The command that runs a job's trials, with its continuation lines, up to any "&"."""


def render_template(template: Path, variables: Mapping[str, Any]) -> str:
    """Render a template with `variables` and return the script.

    Raises
    ------
    ConfigError
        If the template has an error, or a value cannot be written into a script.
    """
    import jinja2  # slow to import, and every run reads the names above

    environment = jinja2.Environment(
        loader=jinja2.FileSystemLoader(template.parent),
        undefined=jinja2.StrictUndefined,
        autoescape=True,  # the `Markup` that `shell_quote` returns is not escaped again
        finalize=shell_quote,
        trim_blocks=True,
        lstrip_blocks=True,
        keep_trailing_newline=True,
    )
    try:
        return environment.get_template(template.name).render(variables)
    except jinja2.TemplateError as error:
        path = getattr(error, "filename", None) or template
        line = f", line {error.lineno}" if hasattr(error, "lineno") else ""
        raise ConfigError(
            f"the template {path}{line} cannot be used: {error.message}"
        ) from None


def replace_command(
    script: str, words: Sequence[str], exports: Mapping[str, str]
) -> str:
    """Return a job script that passes `words` to dsgd-bench instead of running trials.

    The command gets the further environment variables `exports`. The rendered text is
    edited, because sites keep their own copies of the templates.

    Raises
    ------
    ConfigError
        If the script does not run dsgd-bench, or a word cannot be written into it.
    """
    arguments = " ".join(map(shell_quote, words))
    lines = "".join(f"export {k}={shell_quote(v)}\n" for k, v in exports.items())
    text, count = _RUN_COMMAND.subn(lambda x: f"{lines}{x[1]} {arguments}", script)
    if not count:
        raise ConfigError(
            "the template has no line with `dsgd_bench run`, so it cannot run another "
            f"command: run dsgd-bench {arguments} in a job of your own"
        )
    return text


def template_variables(
    submission: Submission, group: TrialGroup, folder: Path
) -> dict[str, Any]:
    """Return the template variables that are common to all batch systems."""
    launcher = " ".join(submission.machine.launcher)
    return {
        "study": submission.study.name,
        "trials": len(group.trials),
        "ranks": group.ranks,
        "restarts": group.batch.restarts,
        "preamble": group.batch.preamble,
        "stop_margin": math.ceil(submission.machine.stop_margin),
        "launcher": submission.machine.launcher[0],
        "launch_line": printable(launcher.replace("{ranks}", str(group.ranks))),
        "here": os.getcwd(),  # noqa: PTH109 - a string, as in the shell
        "folder": folder,
        "python": sys.executable,
        "results": submission.results,
        "study_file": study_copy_path(submission),
        "machine_file": submission.machine_file.name,
        "changes": submission.changes,
    }


def study_copy_path(submission: Submission) -> str:
    """Return the path of the study file's copy, relative to the job's folder.

    A name that ends in ``.toml`` cannot collide with the other entries: the script, the
    trial list, subfolders, the record, logs, module lists and the stop file.
    """
    name = submission.study.path.name
    return name if name.endswith(".toml") else f"{STUDY_FOLDER}/{name}"


def unique_name(submission: Submission, group: TrialGroup) -> str:
    """Return a unique job name, by which the job can be looked up.

    Special characters are replaced, since ``squeue --name`` splits names at commas.
    """
    study = re.sub(r"[^\w.+-]", "_", submission.study.name, flags=re.ASCII)[
        :MAX_NAME_LENGTH
    ]
    return f"{study}-{group.ranks}-{uuid.uuid4().hex[:12]}"


def shell_quote(value: Any) -> Markup:
    """Return a value quoted as a single shell word.

    Raises
    ------
    ConfigError
        If the value has line breaks or unprintable characters.
    """
    if isinstance(value, Markup):
        return value
    text = str(value)
    if any(
        unicodedata.category(character) in UNPRINTABLE_CATEGORIES for character in text
    ):
        raise ConfigError(
            f"{text!r} cannot be used in a job script: it must be a single line of "
            "printable characters; rename it"
        )
    return Markup(shlex.quote(text) if text else "")

"""The files of a report, which are replaced or removed unless they are unrelated."""

import re
from contextlib import suppress
from pathlib import Path

from dsgd_bench.io import files

MARKDOWN, CSV, SERVERS, VALIDATION, JSON, PAGE, FIGURES = (
    "report.md",
    "summary.csv",
    "servers.csv",
    "validation.csv",
    "summary.json",
    "report.html",
    "figures",
)

FILE_SIGNATURES = {
    MARKDOWN: re.compile("# dsgd-bench report\n"),
    CSV: re.compile("study[,\n]"),
    JSON: re.compile(r'{\s*"schema": \d+,\s*"command": "dsgd-bench report'),
    PAGE: re.compile("<!doctype html>.*?<title>dsgd-bench: ", re.DOTALL),
    SERVERS: re.compile("study,algorithm,servers,"),
    VALIDATION: re.compile("case,algorithm,slowdown,"),
}
"""Patterns that match the start of each report file, as written by any version."""


def is_unrelated_file(path: Path) -> bool:
    """Return whether a file has a report file's name but unrelated, non-empty content.

    Only the content can identify the file, because ``--out`` may name any folder. A
    missing or unreadable file gives False, leaving any error to the subsequent write.
    """
    try:
        beginning = files.read_head(path)
    except OSError:
        return False
    return bool(beginning) and not FILE_SIGNATURES[path.name].match(beginning)


def remove_report(folder: Path) -> None:
    """Remove the text files of a folder's report, which ``report`` can write again."""
    for name in FILE_SIGNATURES:
        if not is_unrelated_file(folder / name):
            with suppress(OSError):  # the trials report a folder that is read-only
                (folder / name).unlink()

"""Extraction of names from parsers, modules and output files, for any version."""

import argparse
import csv
import importlib
import json
import shutil
from pathlib import Path

BASE_STUDY = """\
[study]
ranks = 4
budget = { steps = 10 }
[problem]
kind = "quadratic"
[algorithm]
kind = "allreduce"
"""
"""The study to which the recorded ``--set`` overrides are applied."""

EDGES = "0 1\n1 2\n2 3\n3 0\n"

DATA_KEYS = {"provenance", "progress", "statuses", "cost", "what_if"}
"""JSON objects whose keys depend on the machine or on the outcome."""


def write_inputs():
    """Write the files that recorded overrides refer to into the current directory."""
    Path("base.toml").write_text(BASE_STUDY)
    Path("edges.txt").write_text(EDGES)


def command_line(parser, command=""):
    """Yield every command, flag and choice: ``"report --figure-format pdf"``."""
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for name, subparser in action.choices.items():
                yield f"{command} {name}".strip()
                yield from command_line(subparser, f"{command} {name}")
            continue
        for flag in action.option_strings:
            yield f"{command} {flag}".strip()
        for choice in action.choices or ():
            yield " ".join([command, *action.option_strings[-1:], str(choice)]).strip()


def resolve(path):
    """Return the object that ``from MODULE import NAME`` gives for "MODULE:NAME"."""
    module, name = path.split(":")
    try:
        return getattr(importlib.import_module(module), name)
    except AttributeError:
        return importlib.import_module(f"{module}.{name}")


def csv_rows(path):
    with Path(path).open(newline="") as file:
        return list(csv.DictReader(file))


def json_keys(path):
    """Return the paths of all keys of a JSON file: ``"studies/points/runs"``."""

    def walk(value, prefix):
        if isinstance(value, list):
            for item in value:
                yield from walk(item, prefix)
        elif isinstance(value, dict):
            for key, item in value.items():
                yield prefix + key
                if key not in DATA_KEYS:
                    yield from walk(item, f"{prefix}{key}/")

    return sorted(set(walk(json.loads(Path(path).read_text()), "")))


def figures_of_merit(text):
    """Return the FOM lines of a command's output: name -> (value, unit)."""
    lines = (line.split() for line in text.splitlines() if line.startswith("FOM "))
    return {name: (float(value), unit) for _, name, value, unit in lines}


def write_tables(run):
    """Report on the measured and simulated results together, and replay one trial."""
    for study in ("measured", "simulated"):
        shutil.copytree(f"results/{study}", "both", dirs_exist_ok=True)
    run("report", "both", "--out", "combined")
    shutil.rmtree("both")
    trace = min(Path("results/measured").glob("*/trace.h5"))
    run("replay", str(trace), "--json", "replay.json")


def columns(folder):
    """Return the CSV columns and JSON keys of the files that `write_tables` writes."""
    folder = Path(folder)
    paths = [*folder.glob("combined/*.csv"), *folder.glob("combined/figures/*.csv")]
    found = {path: list(csv_rows(path)[0]) for path in sorted(paths)}
    for path in (folder / "combined/summary.json", folder / "replay.json"):
        found[path] = json_keys(path)
    return {str(path.relative_to(folder)): names for path, names in found.items()}

"""Readers of the columns, keys and FOM lines that any version has written."""

import csv
import json
import re
import shutil
from pathlib import Path

from dsgd_bench.trace.variables import RENAMED_VARIABLES

FORMER_KEYS = {*RENAMED_VARIABLES, "former_names"}
"""The keys that summaries up to version 11 have beside the current ones."""

DATA_KEYS = {
    "warnings",
    "provenance",
    "progress",
    "statuses",
    "cost",
    "what_if",
    "settings",
}
"""JSON objects whose keys depend on the machine, the study or the outcome."""


def csv_rows(path):
    """Return the rows of a CSV file, with today's names of the renamed columns."""
    with Path(path).open(newline="") as file:
        reader = csv.DictReader(file)
        headings = [heading.partition(" ") for heading in reader.fieldnames or ()]
        reader.fieldnames = [
            RENAMED_VARIABLES.get(name, name) + space + unit
            for name, space, unit in headings
        ]
        return list(reader)


def json_keys(path):
    """Return the paths of all keys of a JSON file: ``"studies/points/runs"``."""

    def walk(value, prefix):
        if isinstance(value, list):
            for item in value:
                yield from walk(item, prefix)
        elif isinstance(value, dict):
            for key in value.keys() - FORMER_KEYS:
                yield prefix + key
                if key not in DATA_KEYS:
                    yield from walk(value[key], f"{prefix}{key}/")

    return sorted(set(walk(json.loads(Path(path).read_text()), "")))


def figures_of_merit(text):
    """Return the FOM lines of a command's output: name -> (value, unit).

    The names omit the rule number, which a trial gains once its algorithm has changed,
    and have today's name of OSGP's setting.
    """
    text = re.sub(r",rule=\d+", "", text).replace("biased=True", "weights=False")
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

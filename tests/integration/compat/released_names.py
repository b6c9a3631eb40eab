"""Readers of the columns, keys and FOM lines that any version has written."""

import csv
import json
import re
import shutil
from pathlib import Path

DATA_KEYS = {"provenance", "progress", "statuses", "cost", "what_if"}
"""JSON objects whose keys depend on the machine or on the outcome."""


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

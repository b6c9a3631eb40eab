"""Regenerate the results in the manual; run it with ``make results``.

    python results/programs/result_pages.py [--record] [PART ...]

The commands of each part of results/parts.toml write its data files. The default is
all parts, and ``pages`` selects none. The commit, studies, input files and update rules
behind each part are then recorded in results/sources.json, and the tables and figures
are rewritten.

A page requests a table with a comment that has the name of a function in `BLOCKS` and
its arguments, followed by ``<!-- end -->``. A section that names a part after
``PARTS=`` gets a notice below its heading while that part is due.
"""

import argparse
import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import accuracy
import any_hosts
import calibration
import end_to_end
import failures
import finetune
import formula_checks
import large_messages
import link_rates
import long_training
import papers
import planted_faults
import reduced_sweep
import sample_factors
import slow_links
import speed
import standard_results
import sweep_checks
import sweep_results
import sweep_scaling
import time_to_loss
from result_files import DATA, ROOT, output

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.host.provenance import git_commit

PARTS = tomllib.loads((DATA / "parts.toml").read_text(encoding="utf-8"))
SOURCES = DATA / "sources.json"

TABLES = [
    table
    for each in (
        any_hosts,
        calibration,
        end_to_end,
        failures,
        finetune,
        formula_checks,
        large_messages,
        long_training,
        papers,
        planted_faults,
        reduced_sweep,
        sample_factors,
        slow_links,
        speed,
        standard_results,
        sweep_checks,
        sweep_results,
        sweep_scaling,
        time_to_loss,
    )
    for table in each.TABLES
]
BLOCKS = {block.__name__: block for block in (output, *TABLES)}
BLOCK = re.compile(rf"<!-- ({'|'.join(BLOCKS)})\b(.*?) -->\n(?s:.*?)<!-- end -->")

DUE_NOTICE = re.compile(r"<!-- due -->\n(?s:.*?)<!-- end -->\n\n")
SECTION = re.compile(r"(?ms)^(#{2,} [^\n]*\n\n)(.*?)(?=^#{2,} |\Z)")

SHELL_FUNCTIONS = r"""
terminal() { NO_COLOR=1 COLUMNS=100 script -qec "$* 2>/dev/null" /dev/null >"$WORK/tty"
             tr -d '\r' <"$WORK/tty"; }
"""
"""``terminal COMMAND`` prints the short output that a command gives on a terminal."""


def algorithms_of(study: dict[str, Any]) -> Iterator[str]:
    """Yield the algorithms that the tables of a study file name."""
    tables = study["algorithm"]
    for table in tables if isinstance(tables, list) else [tables]:
        kinds = table["kind"]
        yield from kinds if isinstance(kinds, list) else [kinds]


def digest(value: object) -> str:
    """Return a short hash of a value."""
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:12]


def file_digest(path: Path) -> str:
    """Return a short hash of a data file, without the comments of a TOML file."""
    text = path.read_text(encoding="utf-8")
    return digest(tomllib.loads(text) if path.suffix == ".toml" else text)


def sources(name: str) -> dict[str, str]:
    """Return the hashes of a part's commands, studies and inputs, and its update rules.

    Study files are parsed but not resolved, so their data sets need not be installed.
    """
    part = PARTS[name]
    found = {"commands": digest(part["commands"].split())}
    kinds = set(part.get("algorithms", ()))
    for study in part.get("studies", ()):
        (path,) = ROOT.glob(f"configs/**/{study}.toml")
        tables = tomllib.loads(path.read_text(encoding="utf-8"))
        found[f"study {study}"] = digest(tables)
        kinds.update(algorithms_of(tables))
    for file in part.get("inputs", ()):
        found[f"input {file}"] = file_digest(ROOT / file)
    rules = (f"{kind} {ALGORITHMS[kind].rule}" for kind in sorted(kinds))
    return found | {"rules": ", ".join(rules)}


def recorded_sources() -> dict[str, dict[str, str]]:
    """Return the commit and the `sources` of each part at its last measurement."""
    recorded: dict[str, dict[str, str]] = json.loads(SOURCES.read_bytes())
    return recorded


def record(name: str, commit: str) -> None:
    """Record that a part's data files come from a commit, and its current sources."""
    entry = {"commit": commit} | sources(name)
    text = json.dumps(recorded_sources() | {name: entry}, indent=1)
    SOURCES.write_text(f"{text}\n", encoding="utf-8")


def current_commit() -> str:
    """Return the abbreviated commit of the checkout; empty outside Git."""
    commit = git_commit()
    return commit.hash[:8] if commit and commit.hash else ""


def measure(name: str) -> bool:
    """Run a part's commands with an empty work folder; return whether they passed."""
    work = ROOT / "build" / "results" / name
    shutil.rmtree(work, ignore_errors=True)
    work.mkdir(parents=True)
    path = os.pathsep.join((str(Path(sys.executable).parent), os.environ["PATH"]))
    variables = {"PATH": path, "WORK": str(work), "DATA": str(DATA)}
    command = ["sh", "-ec", SHELL_FUNCTIONS + PARTS[name]["commands"]]
    process = subprocess.run(command, cwd=ROOT, env=os.environ | variables, check=False)
    return process.returncode == 0


def mark_due_parts(text: str) -> str:
    """Return a page with a notice in each section that quotes a part that is due."""
    records = recorded_sources()

    def marked(section: re.Match[str]) -> str:
        heading, body = section.groups()
        named = " ".join(re.findall(r'PARTS=("[^"]+"|[a-z-]+)', body)).replace('"', "")
        notices = ""
        for name in dict.fromkeys(named.split()):
            if "due" in records.get(name, {}):
                notices += (
                    f"<!-- due -->\n\n*The figures of the part `{name}` are from an "
                    f"earlier version (commit {records[name]['commit']}), and are due "
                    "to be measured again.*\n\n<!-- end -->\n\n"
                )
        return heading + notices + body

    return SECTION.sub(marked, DUE_NOTICE.sub("", text))


def current_pages() -> dict[Path, str]:
    """Return the up-to-date text of every page that has a `BLOCK`."""

    def filled(block: re.Match[str]) -> str:
        content = BLOCKS[block[1]](*block[2].split())
        return f"<!-- {block[1]}{block[2]} -->\n\n{content}\n\n<!-- end -->"

    pages = {}
    checks = DATA / "programs" / "README.md"
    for path in (ROOT / "README.md", checks, *ROOT.glob("docs/*/*.md")):
        text, count = BLOCK.subn(filled, path.read_text(encoding="utf-8"))
        if count:
            pages[path] = mark_due_parts(text)
    return pages


def main() -> None:
    """Measure the selected parts, and rewrite the pages."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("parts", nargs="*", help=f"{', '.join(PARTS)}, or pages")
    parser.add_argument(
        "--record",
        action="store_true",
        help="accept the parts' present data files instead of running their commands",
    )
    arguments = parser.parse_args()
    if unknown := set(arguments.parts) - {*PARTS, "pages"}:
        parser.error(f"unknown part {min(unknown)}: choose from {', '.join(PARTS)}")
    if arguments.record and not arguments.parts:
        parser.error("--record needs the names of parts")
    failed = []
    for name in filter(PARTS.__contains__, arguments.parts or PARTS):
        commit = current_commit()
        if arguments.record:
            record(name, recorded_sources().get(name, {}).get("commit", commit))
        elif measure(name):
            record(name, commit)
        else:
            failed.append(name)
    for path, text in current_pages().items():
        path.write_text(text, encoding="utf-8")
    for module in (accuracy, link_rates, papers, speed, sweep_scaling):
        module.draw()
    if failed:
        sys.exit(f"the commands of {', '.join(failed)} failed: see the output above")


if __name__ == "__main__":
    main()

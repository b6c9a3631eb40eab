"""Recorded durations of the expensive test cases, which CI leaves to the lanes.

    python -m tests.durations build/tests

updates the record from the JUnit reports in a folder. Selection reads only the
committed record, so it is the same on every machine. A case that is not listed runs.
"""

import argparse
import json
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from xml.etree import ElementTree

from tests.support.paths import ROOT

RECORD = Path(__file__).with_suffix(".json")

LIMIT_SECONDS = {
    "slow": 0.05,
    "cli-slow": 1.0,
    "mpi-slow": 0.3,
    "torch": 0.3,
}
"""Suite of .ci/suites.mk -> the duration above which a case is expensive.

The other suites are short, or spend their time on a setup that their cases share.
"""

Durations = dict[str, dict[str, float]]
"""Test file -> case -> seconds."""


@cache
def read_record() -> Durations:
    return json.loads(RECORD.read_text(encoding="utf-8"))


def recorded_seconds(node_id: str) -> float:
    """Return the duration of an expensive case, and 0 for any other."""
    file, _, case = node_id.partition("::")
    return read_record().get(file, {}).get(case, 0.0)


def find_reports(folder: Path) -> list[tuple[Path, float]]:
    """Return the report and the limit of each suite or sample, oldest first."""
    reports = []
    for path in sorted(folder.glob("mpich-*.xml"), key=lambda p: p.stat().st_mtime):
        suite = path.stem.removeprefix("mpich-").removesuffix("-sample")
        if suite in LIMIT_SECONDS:
            reports.append((path, LIMIT_SECONDS[suite]))
    return reports


def read_passed_cases(report: Path) -> Iterator[tuple[str, str, float]]:
    """Yield the file, name and seconds of each case; a failure must not leave CI."""
    for case in ElementTree.parse(report).iter("testcase"):
        outcomes = {child.tag for child in case} & {"failure", "error", "skipped"}
        if "name" in case.attrib and not outcomes:  # an interrupted case has no name
            module, has_class, suffix = case.attrib["classname"].partition(".Test")
            prefix = f"Test{suffix}::" if has_class else ""
            file = module.replace(".", "/") + ".py"
            yield file, prefix + case.attrib["name"], float(case.attrib["time"])


def update(record: Durations, report: Path, limit: float) -> None:
    """Replace the entries of the cases that passed, and keep the others."""
    for file, case, seconds in read_passed_cases(report):
        if seconds > limit:
            record.setdefault(file, {})[case] = round(seconds, 2)
        else:
            record.get(file, {}).pop(case, None)


def without_removed_tests(record: Durations) -> Durations:
    """Return the entries whose test functions still exist."""
    kept: Durations = {}
    for file, cases in record.items():
        path = ROOT / file
        source = path.read_text(encoding="utf-8") if path.exists() else ""
        for case, seconds in cases.items():
            function = case.partition("[")[0].rpartition("::")[2]
            if f"def {function}(" in source:
                kept.setdefault(file, {})[case] = seconds
    return kept


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("folder", type=Path, help="folder with the JUnit reports")
    folder = parser.parse_args().folder
    reports = find_reports(folder)
    if not reports:
        parser.error(f"{folder} has no reports: first run .ci/run or make test-all")
    record = read_record()
    for report, limit in reports:
        update(record, report, limit)
    record = without_removed_tests(record)
    text = json.dumps(record, indent=1, sort_keys=True)
    RECORD.write_text(text + "\n", encoding="utf-8")
    print(f"{RECORD.name} lists {sum(map(len, record.values()))} expensive cases")


if __name__ == "__main__":
    main()

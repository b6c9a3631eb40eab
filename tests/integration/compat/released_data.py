"""Access to the stored data in ``data/``."""

import tarfile
import tomllib
from pathlib import Path

from dsgd_bench.config.cells.resolve import with_values
from dsgd_bench.config.to_toml import format_tables

DATA = Path(__file__).parent / "data"

RELEASES = [
    *("cf87a62", "fbbef06", "a1bab741", "7fa615a9", "32a2772e", "15304ff8", "20b2526d"),
    *("266f7fa0", "d02bd815", "f86e01b3", "e80bf62c", "4929da95", "58671c7d"),
    *("5c3c2c82", "2545db80"),
]

TRACE_FORMATS = {
    "bed294d": 1,
    "c657450": 2,
    "cf87a62": 3,
    "288c5a4": 4,
    "48b5b2f": 5,
    "7b79480": 6,
    "6e5ccbf": 7,
    "fbbef06": 8,
    "51861d0": 9,
    "a1bab741": 9,
    "7fa615a9": 9,
    "32a2772e": 9,
    "15304ff8": 9,
    "trace-10": 10,
    "20b2526d": 10,
    "trace-11": 11,
    "266f7fa0": 11,
    "d02bd815": 11,
    "trace-12": 12,
    "f86e01b3": 12,
    "trace-13": 13,
    "e80bf62c": 13,
    "trace-14": 14,
    "4929da95": 14,
    "trace-15": 15,
    "58671c7d": 15,
    "trace-16": 16,
    "5c3c2c82": 16,
    "trace-17": 17,
    "2545db80": 17,
    "trace-18": 18,
    "trace-19": 19,
    "trace-20": 20,
}
WITH_CURRENT_DEFAULTS = {
    *("trace-19", "snapshot-10", "job-0.15.0"),
    *("trace-20", "snapshot-11", "commands-8"),
}
"""The fixtures whose study files were recorded after 0.14.0."""

CHECKPOINT_FORMATS = {
    "cf87a62": 1,
    "fbbef06": 2,
    "51861d0": 3,
    "a1bab741": 3,
    "7fa615a9": 3,
    "32a2772e": 3,
    "15304ff8": 3,
    "20b2526d": 4,
    "266f7fa0": 5,
    "d02bd815": 5,
    "f86e01b3": 5,
    "e80bf62c": 5,
    "4929da95": 6,
    "58671c7d": 7,
    "5c3c2c82": 8,
    "2545db80": 8,
}
LONG_TRIAL_FORMATS = {
    "long-trials-0.4.0": 3,
    "formats-0.5.0": 4,
    "checkpoint-5": 5,
    "checkpoint-6": 6,
}
"""Fixture -> the format of its checkpoints, which have a progress folder."""

BALLAST_FORMATS = {
    "ballast-0.10.0": 6,
    "checkpoint-7": 7,
    "checkpoint-8": 8,
    "checkpoint-9": 9,
}
"""Fixture -> the format of its checkpoints, whose trials have ballast."""

OTHER_FORMATS = {
    "archive": {
        1: ("fbbef06", "archive.db"),
        2: ("a1bab741", "archive.db"),
        3: ("archive-3", "archive.db"),
        4: ("archive-4", "archive.db"),
        5: ("diagnosis-5", "archive.db"),
        6: ("archive-6", "archive.db"),
        7: ("commands-1", "archive.db"),
        8: ("summary-8", "archive.db"),
        9: ("summary-9", "archive.db"),
        10: ("trace-18", "project.db"),
        11: ("trace-20", "project.db"),
    },
    "bundle": {
        1: ("a1bab741", "additions.tar.gz"),
        2: ("commands-1", "bundle.tar.gz"),
        3: ("trace-18", "project.tar.gz"),
        4: ("trace-20", "project.tar.gz"),
    },
    "efficiency file": {1: ("efficiency-1", "tiny-efficiency.csv")},
    "gathered training-loop state": {
        1: ("gathered-states-1", "gathered.pt"),
        2: ("gathered-states-2", "gathered.pt"),
        3: ("gathered-states-3", "gathered.pt"),
    },
    "job snapshot": {
        1: ("a1bab741", "queued/table/jobs/0001-2-ranks/trials.jsonl"),
        2: ("formats-0.5.0", "queued/failures/jobs/0001-3-ranks/trials.jsonl"),
        3: ("formats-0.6.0", "queued/failures/jobs/0001-3-ranks/trials.jsonl"),
        4: ("snapshot-4", "queued/failures/jobs/0001-3-ranks/trials.jsonl"),
        5: ("checkpoint-6", "queued/failures/jobs/0001-3-ranks/trials.jsonl"),
        6: ("summary-9", "queued/named/jobs/0001-3-ranks/trials.jsonl"),
        7: ("snapshot-7", "queued/nodes/jobs/0001-4-ranks/trials.jsonl"),
        8: ("snapshot-8", "queued/piloted/jobs/0001-2-ranks-pilot/trials.jsonl"),
        9: ("snapshot-9", "queued/piloted/jobs/0001-2-ranks-sweep/trials.jsonl"),
        10: ("snapshot-10", "queued/piloted/jobs/0001-2-ranks-sweep/trials.jsonl"),
        11: ("snapshot-11", "queued/piloted/jobs/0001-2-ranks-sweep/trials.jsonl"),
    },
    "cluster of an offer": {1: ("cluster-1", "job.cluster.toml")},
    "machine profile": {1: ("a1bab741", "imported.json")},
    "offered workload": {1: ("offer-1", "job.pt"), 2: ("offer-2", "job.pt")},
    "record of a benchmark": {
        1: ("benchmark-record-1", "results/standard/benchmark.json")
    },
    "record of commands": {
        1: ("commands-1", "results/corrected/commands.json"),
        2: ("commands-2", "results/corrected/commands.json"),
        3: ("commands-3", "results/confirmed/commands.json"),
        4: ("commands-4", "results/confirmed/commands.json"),
        5: ("commands-5", "results/confirmed/commands.json"),
        6: ("commands-6", "results/raced/commands.json"),
        7: ("commands-7", "results/raced/commands.json"),
        8: ("commands-8", "results/timed/commands.json"),
    },
    "record of images": {
        1: ("15304ff8-standard", "results/images/images.json"),
        2: ("data-records-2", "results/images/images.json"),
    },
    "record of input fingerprints": {
        1: ("data-records-2", "results/table/input-fingerprints.json")
    },
    "record of a workload": {
        1: ("workload-1", "results/workload.json"),
        2: ("workload-2", "results/workload.json"),
        3: ("workload-3", "results/workload.json"),
    },
    "record of simulated seeds": {
        1: ("seeds-1", "results/seeds.json"),
        2: ("seeds-2", "results/seeds.json"),
    },
    "saved model": {1: ("a1bab741", "results/table/8ae6359dbc1b/model-final.npz")},
    "search log": {
        1: ("a1bab741", "results/search-logs/search/d7c93d24501c.jsonl"),
        2: ("search-2", "results/search-logs/search/fe81b4993eb8.jsonl"),
    },
    "summary": {
        1: ("a1bab741", "results/measured/summary.json"),
        2: ("search-2", "results/tuned/summary.json"),
        3: ("formats-0.5.0", "results/failures/summary.json"),
        4: ("formats-0.6.0", "results/failures/summary.json"),
        5: ("diagnosis-5", "summary.json"),
        6: ("diagnosis-6", "summary.json"),
        7: ("commands-1", "results/corrected/summary.json"),
        8: ("summary-8", "results/corrected/summary.json"),
        9: ("summary-9", "results/named/summary.json"),
        10: ("summary-10", "results/named/summary.json"),
        11: ("summary-11", "summary.json"),
        12: ("summary-12", "results/corrected/summary.json"),
        13: ("summary-13", "results/corrected/summary.json"),
        14: ("summary-14", "summary.json"),
    },
    "training-loop state": {
        1: ("loop-states-1", "rank-0.pt"),
        2: ("loop-states-2", "rank-0.pt"),
        3: ("loop-states-3", "rank-0.pt"),
        4: ("loop-states-4", "rank-0.pt"),
    },
    "tuned study": {
        1: ("a1bab741", "tuned.toml"),
        2: ("search-2", "tuned.toml"),
        3: ("tuned-3", "tuned.toml"),
        4: ("tuned-4", "tuned.toml"),
    },
}
"""Format -> version -> the commit that wrote a fixture, and the fixture's path."""

_ALL_RELEASES = {"adpsgd-waitfree": 1}
_FIRST_RULES = {"malenia": 1, "osgp": 1, "powersgd": 1, "rennala": 1, "swift": 1}

RAISED_RULES = {
    "cf87a62": _ALL_RELEASES | _FIRST_RULES,
    "fbbef06": _ALL_RELEASES | _FIRST_RULES,
    "a1bab741": _ALL_RELEASES | {"powersgd": 1},
    "7fa615a9": _ALL_RELEASES,
    "32a2772e": _ALL_RELEASES | {"allreduce-balanced": 1},
    "15304ff8": {},
    "20b2526d": {},
    "266f7fa0": {},
    "d02bd815": {},
    "f86e01b3": {},
    "e80bf62c": {},
    "4929da95": {},
    "58671c7d": {},
    "5c3c2c82": {},
    "2545db80": {},
}
"""Release -> the algorithms whose method has changed since -> the released rule."""


def unpack(version, folder):
    """Unpack the data that `version` has written into `folder`, and return it.

    The user's study files get today's keys, and keep their trials, as the changelog's
    upgrade steps describe.
    """
    with tarfile.open(DATA / f"{version}.tar.xz") as archive:
        archive.extractall(folder, filter="data")
    for path in Path(folder).glob("*.toml"):
        # A tuned study is stored data.
        if "tuned" not in path.name and version not in WITH_CURRENT_DEFAULTS:
            text = path.read_text().replace("copies = ", "snapshots = ")
            text = text.replace("biased = true", "weights = false")
            path.write_text(with_former_defaults(text))
    return folder


def with_former_defaults(text):
    """Return a study that writes the defaults of 0.14.0 where today's would differ."""
    tables = tomllib.loads(text)
    if "algorithm" not in tables or "benchmark" in tables:
        return text
    former = {"measure.average_window": 0}
    compute = tables.get("compute")
    is_padded = isinstance(compute, dict) and compute.get("mode") == "emulated"
    if is_padded and not ({"network", "large_messages"} & tables.keys()):
        rule = "added" if compute.get("parameters") else "partly-included"
        former["compute.update"] = rule
    return format_tables(with_values(tables, former))

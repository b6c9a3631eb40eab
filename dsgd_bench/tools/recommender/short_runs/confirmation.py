"""Study files that confirm a recommendation on the real machine."""

import math
import zlib
from collections.abc import Sequence
from pathlib import Path

from dsgd_bench.algorithms import ALGORITHMS, OVERLAPPED_BASELINE
from dsgd_bench.analysis.comparison import REFERENCE
from dsgd_bench.config import identity, to_toml, tuned
from dsgd_bench.config.study import read_study
from dsgd_bench.config.sweep import Table
from dsgd_bench.errors import ConfigError, TraceError
from dsgd_bench.io import files
from dsgd_bench.spec.trial import Study
from dsgd_bench.study import plan
from dsgd_bench.tools.recommender.condition_studies import PROXY_BUCKETS
from dsgd_bench.tools.tuning import study_file
from dsgd_bench.tools.tuning.tuner import SearchOutcome

TOP = 3
"""Number of algorithms that are confirmed, besides AllReduce-SGD."""

REPEATS = 8
"""The fewest repeats with which three comparisons can be significant."""

TIMING_REPEATS, TIMING_STEPS = 3, 30
"""Repeats, and least steps per worker, of the study that measures only step times."""

FLOAT32_BYTES = 4

MAX_DIMENSION = 10**9
"""Largest dummy model, in elements."""

TIMING = "confirm-timing"
"""Start of the name of the study that measures only step times."""

UNTUNED = "confirm-workload"
"""Start of the name of a study that must be tuned before it runs."""

MACHINE_NOTE = """\
# Gradient times and slowdowns are emulated as in the simulation; the network is real.
# Remove [slowdown] if the machine has these stragglers or slow links by itself.
"""

HEADER = f"""\
# Written by dsgd-bench recommend: the time to target of the fastest algorithms and of
# AllReduce-SGD, with their tuned settings, on new seeds.
{MACHINE_NOTE}"""

UNTUNED_HEADER = """\
# Written by dsgd-bench recommend: your workload, with AllReduce-SGD and the algorithms
# that were fastest on the proxy. Learning rates do not transfer, so run it with --tune.
# Remove [slowdown] if the machine has these stragglers or slow links by itself.
"""

TIMING_HEADER = f"""\
# Written by dsgd-bench recommend: the step times of the fastest algorithms and of
# AllReduce-SGD, with a dummy model of the size that was simulated, up to 4 GB.
{MACHINE_NOTE}"""


def write_studies(
    study: Study,
    outcomes: Sequence[SearchOutcome],
    used_seeds: int,
    results: Path,
    replaced: Study | None = None,
) -> tuple[Path, ...]:
    """Write the studies that confirm the given searches; return their paths.

    The first study trains the simulated workload, or the one that the proxy `replaced`.
    If the simulation gave its model another size, a second one measures the step times
    at that size. File names depend on the content, so that different recommendations
    keep their own files and results.

    Raises
    ------
    TraceError
        If a file cannot be written.
    """
    trial = outcomes[0].trial
    tables = study_file.tuned_tables(study, outcomes, REPEATS)
    tables["study"]["seed"] = trial.seed + used_seeds
    tables["measure"].pop("stop_at_target", None)
    texts = {
        "confirm": study_file.text(study.name, _with_flat_baseline(tables), HEADER)
    }
    if replaced is not None:
        own = _workload_tables(replaced, tables["algorithm"])
        text = to_toml.format_tables(_with_flat_baseline(own))
        texts = {UNTUNED: f"{UNTUNED_HEADER}\n{text}"}
    size = trial.network.wire_bytes if trial.network else 0
    if size and size != plan.model_bytes(trial):
        timing = _with_flat_baseline(timing_tables(tables, size))
        texts[TIMING] = f"{TIMING_HEADER}\n{to_toml.format_tables(timing)}"
    return tuple(write_study(results, name, text) for name, text in texts.items())


def _with_flat_baseline(tables: Table) -> Table:
    """Return the tables of a study in which AllReduce-SGD also runs without groups."""
    size = tables["study"].get("ranks_per_worker", 1)
    if size == 1:
        return tables
    grouped = {tuned.WHEN: {"ranks_per_worker": size}}
    algorithms = [
        table if table["kind"] in (REFERENCE, OVERLAPPED_BASELINE) else table | grouped
        for table in tables["algorithm"]
    ]
    head = tables["study"] | {"ranks_per_worker": [1, size]}
    return tables | {"study": head, "algorithm": algorithms}


def _workload_tables(workload: Study, algorithms: Sequence[Table]) -> Table:
    """Return the tables of an untuned study of algorithms on the user's workload.

    An algorithm uses the workload's optimizer if it accepts it, and otherwise SGD.
    """
    kept = study_file.as_written(study_file.kept_tables(workload.tables, REPEATS))
    tables = {name: table for name, table in kept.items() if table}
    tables.get("measure", {}).pop("stop_at_target", None)
    first = min(
        workload.trials, key=lambda t: not ALGORITHMS[t.algorithm.kind].reference
    )
    optimizer = study_file.as_written(identity.non_default_values(first.optimizer))
    chosen: list[Table] = []
    for table in algorithms:
        proxy_only = tuned.SEARCH, "bucket_bytes"
        algorithm = {key: table[key] for key in table if key not in proxy_only}
        try:
            read_study(tables | {"algorithm": [algorithm | {"optimizer": optimizer}]})
        except ConfigError:
            chosen.append(algorithm | {"optimizer": {}})
        else:
            chosen.append(algorithm | {"optimizer": optimizer})
    return tables | {"algorithm": chosen}


def timing_tables(tables: Table, model_bytes: int) -> Table:
    """Return the tables of a study without a target, on a dummy model."""
    algorithms = [
        {key: value for key, value in table.items() if key != tuned.SEARCH}
        for table in tables["algorithm"]
    ]
    period = max(table.get("every", 1) for table in algorithms)
    dimension = min(math.ceil(model_bytes / FLOAT32_BYTES), MAX_DIMENSION)
    for table in algorithms:
        if "bucket_bytes" in table:  # it was chosen for the simulated model
            table["bucket_bytes"] = max(1, dimension // PROXY_BUCKETS) * FLOAT32_BYTES
    ranks = ("ranks", "ranks_per_worker")
    head = {
        **{key: value for key, value in tables["study"].items() if key in ranks},
        "repeats": TIMING_REPEATS,
        "budget": {"steps": max(TIMING_STEPS, 2 * period)},
    }
    problem = {"dimension": dimension, "layers": min(PROXY_BUCKETS, dimension)}
    return {
        "study": head,
        "problem": {"kind": "message", **problem},
        "algorithm": algorithms,
        "compute": tables["compute"],
        "slowdown": tables["slowdown"],
        "measure": {"snapshots": 3},
    }


def write_study(results: Path, name: str, text: str) -> Path:
    """Write a study file, unless it exists: the user may have edited it."""
    path = results / f"{name}-{zlib.crc32(text.encode()):08x}.toml"
    try:
        if not path.exists():
            files.write_text(path, text)
    except OSError as error:
        raise TraceError(
            f"cannot write {path} ({error.strerror}): choose another results folder"
        ) from None
    return path

"""The lines of the answer on forms that have failed: cause, and a setting to try."""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from dsgd_bench.algorithms import BASELINE
from dsgd_bench.analysis.job_size import JobSize
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.host.mpi_bugs import identify_library
from dsgd_bench.io.machine_faults import read_failure
from dsgd_bench.io.phrases import join_names
from dsgd_bench.io.trial_folder import NOT_RUN
from dsgd_bench.report.conditions import name_size
from dsgd_bench.tools.standard.advice.grid import GridEntry, ResultGrid
from dsgd_bench.tools.standard.hours.prediction import FAILED

WINDOW_KINDS = ("adpsgd-shared", "adpsgd", "dasgd", "osgp")
"""The benchmark's algorithms that exchange models through RMA windows."""

MESSAGE_KINDS = ("sgp", "odsgd")
"""Those that exchange them in messages; all others use collectives."""

RETRY = "To repeat the failed trials, use run --retry-failed or submit --failed."

KILLED = re.compile(r"SIGKILL|: Killed|signal 9\b")
"""The launchers' words for a rank that was killed for an unknown reason."""


def describe_missing_rows(grid: ResultGrid) -> str:
    """Return a sentence for the opening on the rows that have failed, or ``""``."""
    failed = defaultdict(list)
    for situation in grid.situations:
        for row, entry in grid.cells(situation).items():
            if entry.status == FAILED:
                failed[row].append(situation.size)
    if not (rows := [row for row in grid.rows if row in failed]):
        return ""
    sizes = sorted({size for each in failed.values() for size in each})
    where = f" on {_name_sizes(sizes, grid)}" * (len(grid.sizes) > 1)
    unknown = ", so no row is known to beat allreduce" * (BASELINE in rows)
    return f"The ranking lacks {join_names(rows)}, which failed{where}{unknown}."


def describe_failures(grid: ResultGrid, runs: Sequence[RunMetrics]) -> Iterator[str]:
    """Yield a paragraph for each row of which a form has failed.

    The finished `runs` show the settings of the machine.
    """
    failed: dict[str, list[tuple[JobSize, GridEntry]]] = defaultdict(list)
    for situation in grid.situations:
        for entry in grid.entries.get(situation, ()):
            if _list_crashes(entry):
                failed[entry.row].append((situation.size, entry))
    rows = [row for row in grid.rows if row in failed]
    for row in rows:
        sizes = sorted({size for size, _ in failed[row]})
        forms = sorted({entry.form.name for _, entry in failed[row]})
        title = row if forms == [row] else f"{row} ({'; '.join(forms)})"
        crashes = [run for _, entry in failed[row] for run in _list_crashes(entry)]
        first = min(crashes, key=lambda run: run.reason == NOT_RUN)
        cause = first.reason.partition("\n")[0].rstrip(".")
        setting = suggest_setting(first.trial.algorithm, cause, runs)
        advice = f"Try {setting}. {RETRY}" if row == rows[-1] else f"Try {setting}."
        if fault := read_failure(cause).fault:
            advice = f"The machine is at fault: {fault.remedy}, and repeat the command."
        yield (
            f"{title} failed on {_name_sizes(sizes, grid)}, in {first.trial.id}/:"
            f" {cause}.{_describe_substitute(row, sizes, grid)}"
            f" {advice}"
        )


def suggest_setting(kind: str, cause: str, runs: Sequence[RunMetrics]) -> str:
    """Return a setting that takes an algorithm off the path on which it has failed."""
    if KILLED.search(cause):
        return "fewer ranks per node or a smaller --size, in case memory ran out"
    largest = max(runs, key=lambda run: run.trial.ranks, default=None)
    if largest is None or largest.fabric == "virtual":
        return "dsgd-bench check" if largest else "dsgd-bench doctor"
    provenance, uses_windows = largest.provenance, kind in WINDOW_KINDS
    is_collective = not (uses_windows or kind in MESSAGE_KINDS)
    collectives = provenance.get("gpu_collectives")
    library = collectives.get("library") if isinstance(collectives, Mapping) else None
    # If all-reduce has failed, the finished runs may be those without collectives.
    if is_collective and library in ("nccl", "none"):
        return 'gpu.collectives = "mpi" in the machine file'
    if isinstance(gpu := provenance.get("gpu_transport"), Mapping):
        path = gpu.get("windows" if uses_windows else "messages")
        if path != "staged":
            return 'gpu.transport = "staged" in the machine file'
    elif provenance.get("transport") == "shared" and (largest.trial.nodes or 1) == 1:
        return "--transport mpi"
    return _suggest_library_setting(provenance, uses_windows=uses_windows)


def _suggest_library_setting(
    provenance: Mapping[str, Any], *, uses_windows: bool
) -> str:
    bugs = provenance.get("known_bugs")
    if uses_windows and isinstance(bugs, list) and bugs:
        return f"the remedy for this known bug: {bugs[0]}"
    family, _ = identify_library(str(provenance.get("mpi_library")))
    recorded = provenance.get("environment")
    variables = recorded if isinstance(recorded, Mapping) else {}
    choices = {
        "openmpi": "OMPI_MCA_osc=^ucx" if uses_windows else "OMPI_MCA_pml=ob1",
        "mpich": "MPIR_CVAR_CH4_NETMOD=ofi",
        "intel": "FI_PROVIDER=tcp",
    }
    name, _, value = choices.get(family, "").partition("=")
    if name and variables.get(name) != value:
        companion = " UCX_MEM_EVENTS=n" if family == "mpich" else ""
        return f"export {name}={value}{companion}"
    if family == "mpich":  # UCX's addresses are too long for srun's PMI2
        return f"export {name}=ucx, with mpiexec as the launcher"
    return "one rank per node, or another MPI library"


def _list_crashes(entry: GridEntry) -> list[RunMetrics]:
    return [run for run in entry.all_runs if run.status == "crashed"]


def _describe_substitute(row: str, sizes: Sequence[JobSize], grid: ResultGrid) -> str:
    entries = (grid.cells(x).get(row) for x in grid.situations if x.size in sizes)
    if any(entry and entry.status != FAILED for entry in entries):
        return " The row shows another form, which may be weaker."
    return ""


def _name_sizes(sizes: Sequence[JobSize], grid: ResultGrid) -> str:
    return join_names([name_size(size, grid.sizes) for size in sizes])

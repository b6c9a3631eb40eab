"""A renamed copy of an algorithm behaves the same on MPI, including its report.

Timings vary between runs, so this test compares only the results that could depend on
the name: the checks and their outcomes, the applicable expectations, the lower bound,
and which table cells are filled. `tests/algorithms/test_name_independence.py` compares
every number in virtual time.
"""

from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from mpi4py import MPI

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.aggregation import group_runs, summarize
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.analysis.expectations.checks import check_expectations
from dsgd_bench.analysis.verification.invariants import verify_trace
from dsgd_bench.fabric import preflight
from dsgd_bench.fabric.mpi.fabric import MpiFabric
from dsgd_bench.host.links import HostLinks
from dsgd_bench.report.tables import results
from dsgd_bench.report.tables.numbers import MISSING
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    BudgetSpec,
    ComputeSpec,
    MeasureSpec,
    ProblemSpec,
    SlowdownSpec,
    Trial,
)
from dsgd_bench.trace.bounds import step_time_bound
from dsgd_bench.trace.reader import Trace, open_trace
from dsgd_bench.trial.run import TrialRun

pytestmark = pytest.mark.mpi(min_size=4)

COPY = "under-another-name"
SLOWDOWN = SlowdownSpec("constant", (0,), 3.0)


@pytest.fixture
def folder() -> Iterator[Path]:
    """Yield a directory shared by all ranks; rank 0 always removes it afterwards."""
    world = MPI.COMM_WORLD
    with TemporaryDirectory() if world.rank == 0 else nullcontext() as path:
        yield Path(world.bcast(path))


@pytest.fixture(scope="module", autouse=True)
def one_preflight() -> Iterator[None]:
    """Run the RMA progress preflight once and reuse it for all runs in this module.

    It takes half a second, and there are two runs per algorithm.
    """
    fabric = MpiFabric(MPI.COMM_WORLD)
    verdict = preflight.preflight(fabric, "none")
    fabric.close()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(preflight, "preflight", lambda *_: verdict)
        yield


def run_trial(kind: str, warm_up: int | None, folder: Path) -> Trace | None:
    """Run a trial on all ranks, rank 0 slowed; return its trace on rank 0."""
    world = MPI.COMM_WORLD
    folder.mkdir(exist_ok=True)  # on every rank, so that none writes before it exists
    trial = Trial(
        ranks=world.size,
        algorithm=AlgorithmSpec(kind, {} if warm_up is None else {"warmup": warm_up}),
        problem=ProblemSpec("quadratic", settings={"dimension": 200}),
        compute=ComputeSpec("emulated", 0.004),
        slowdown=SLOWDOWN,
        budget=BudgetSpec(steps=8),
        measure=MeasureSpec(target_loss=1e-3, snapshots=4),
    )
    fabric = MpiFabric(world)
    TrialRun(trial, folder, "renamed", "none", {})(fabric)
    fabric.close()
    return open_trace(folder / "trace.h5") if world.rank == 0 else None


def analyze(trace: Trace) -> dict[str, str]:
    """Return the analysis of a run, without the values that vary between runs."""
    lines = compare_configs(group_runs([summarize(trace)]))
    hosts = tuple(map(str, range(trace.trial.ranks)))
    tables = [results.results_table(lines), results.details_table(lines)]
    analysis = {
        "verification": [
            (check.name, check.passed) for check in verify_trace(trace).checks
        ],
        "expectations": [
            (answer.expectation.name, [f.subject for f in answer.findings])
            for answer in check_expectations(lines)
        ],
        "bound": step_time_bound(trace.trial, 1000, HostLinks(hosts, 1e6, {})),
        "workers": int((trace["serves"] == 0).sum()),
        "columns": [column.name for table in tables for column in table.columns],
        "filled": [
            # in a short asynchronous run, some cells may be empty by chance
            [cell != MISSING for cell in row]
            for table in tables
            for row in table.cells
            if ALGORITHMS[trace.trial.algorithm.kind].synchronous
        ],
        "labels": [line.algorithm for line in lines],
    }
    return {name: repr(value) for name, value in analysis.items()}


@pytest.mark.parametrize("kind", ALGORITHMS)
def test_renamed_copy_gets_same_analysis(
    kind: str, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(ALGORITHMS, COPY, replace(ALGORITHMS[kind], name=COPY))
    warm_up = 3 if "warmup" in ALGORITHMS[kind].settings else None
    traces = [run_trial(name, warm_up, folder / name) for name in (kind, COPY)]
    if all(traces):  # on rank 0
        original, copy = map(analyze, traces)
        assert "False" not in copy["verification"]
        for name in original:
            assert copy[name].replace(COPY, kind) == original[name], name

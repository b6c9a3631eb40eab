"""The trials of a benchmark that need no library for collectives."""

from types import SimpleNamespace

import pytest

from dsgd_bench.analysis.metrics.run_environment import GpuCollectives
from dsgd_bench.config.standard.benchmark_forms import FORMS
from dsgd_bench.fabric.step_timers import StepTimers
from dsgd_bench.report.platform import describe_platform
from dsgd_bench.tools.standard.report.failed_rows import suggest_setting
from dsgd_bench.trial import segments
from dsgd_bench.trial.standard.benchmark_setup import has_collectives
from tests.support.studies.marked_trials import marked_trial, simulate_marked

TABLES = [{"kind": form.kind, **form.settings} for form in FORMS]
EARLY_ALL_REDUCE = {"kind": "sgp", "early_all_reduce": True, "early_epochs": 1}


@pytest.mark.parametrize("table", [*TABLES, EARLY_ALL_REDUCE])
def test_exactly_the_forms_with_collectives_are_prepared_for_them(
    table, tmp_path, monkeypatch
):
    def run_steps(steps, worker, *arguments, **options):
        stepping.append(worker.fabric.ledger)
        elapsed = original(steps, worker, *arguments, **options)
        stepping[:] = [x for x in stepping if x is not worker.fabric.ledger]
        return elapsed

    def met(ledger, *_):
        collectives.extend(x for x in stepping if x is ledger)

    original, stepping, collectives = segments.run_steps, [], []
    monkeypatch.setattr(segments, "run_steps", run_steps)
    monkeypatch.setattr(StepTimers, "met", met)
    trial = marked_trial(table, 3, steps=4)
    simulate_marked(trial, tmp_path)
    assert has_collectives(trial) == bool(collectives)


def test_a_run_without_collectives_adds_no_transport_to_the_heading():
    def run(library):
        transport = {"windows": "staged", "messages": "staged"}
        return SimpleNamespace(
            fabric="mpi",
            provenance={"mpi_library": "MPI", "gpu_transport": transport},
            trial=SimpleNamespace(nodes=2),
            origin=SimpleNamespace(gpu_collectives=GpuCollectives(library)),
        )

    with_nccl = describe_platform([run("nccl")])
    assert describe_platform([run("none"), run("nccl")]) == with_nccl
    assert describe_platform([run("mpi"), run("nccl")]) != with_nccl
    assert describe_platform([run("none")]) == describe_platform([run("mpi")])


def test_nccl_is_suspected_if_only_runs_without_collectives_have_finished():
    provenance = {"gpu_collectives": {"library": "none"}}
    run = SimpleNamespace(
        fabric="mpi", provenance=provenance, trial=SimpleNamespace(ranks=2)
    )
    assert 'gpu.collectives = "mpi"' in suggest_setting("allreduce", "", [run])

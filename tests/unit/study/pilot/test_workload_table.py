"""The searches of a workload's pilot, and the table that follows from them."""

import math
from pathlib import Path

import pytest
from msgspec import structs

from dsgd_bench.config import read_study
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.pilot import (
    rate_search,
    record,
    revisions,
    workload_search,
    workload_table,
)
from dsgd_bench.study.pilot.calibration import apply_record
from dsgd_bench.study.pilot.record import PilotRecord
from dsgd_bench.study.pilot.runs import PilotRuns, list_references
from dsgd_bench.study.pilot.stored_runs import RunStore

STUDY = "problem.hidden=[4]", "optimizer.kind=adamw", "slowdown.kind=none"


@pytest.fixture
def pilot(tmp_path):
    """Return a pilot whose searches quarter a rival's rate, and its list of tasks."""
    tasks = []

    def settle(task):
        tasks.append((task.search.kind, task.search.ranks * task.search.accumulation))
        is_rival = task.is_search and task.search.kind != "allreduce"
        search = structs.replace(
            task.search, lr=task.search.lr / (4 if is_rival else 1)
        )
        stored = record.read(task.path)
        searches = (*(stored.searches if stored else ()), search)
        task.path.parent.mkdir(exist_ok=True)
        record.write(task.path, PilotRecord(None, None, None, searches=searches))
        return search

    def find_rates(ranks, kind="sgp", *others, revision=revisions.FIRST):
        changes = f"study.ranks={ranks}", f"algorithm.kind={kind}", *others
        study = read_study("sweep", [*STUDY, *changes])
        reference = list_references(study)[0]
        runs = PilotRuns(reference, tables=study.tables, revision=revision)
        first = structs.replace(workload_search.guess_first_search(runs), lr=0.01)
        searches = workload_table.derive_searches(
            study, runs, first, Path(tmp_path), settle
        )
        study = apply_record(
            study, PilotRecord(0.5, 0.1, 100, searches=tuple(searches))
        )
        return {trial.ranks: trial.optimizer.lr for trial in study.trials}

    return find_rates, tasks


def test_the_largest_size_is_searched_and_those_between_are_derived(pilot):
    find_rates, tasks = pilot
    assert find_rates("8,16,32") == {8: 0.01, 16: 0.005, 32: 0.0025}
    assert tasks == [("allreduce", 16), ("allreduce", 32), ("sgp", 8), ("sgp", 32)]


@pytest.mark.parametrize(
    ("contenders", "saving", "largest"),
    [(True, 0.15, 64), (True, 0.25, 256), (False, 0.15, 256)],
)
def test_contenders_need_no_search_beyond_the_critical_batch(
    tmp_path, contenders, saving, largest
):
    changes = "study.ranks=32", "forms.large_model=true", "algorithm.kind=allreduce,sgp"
    option = f"forms.contenders={str(contenders).lower()}"
    study = read_study("sweep", [*STUDY, *changes, option])
    runs = PilotRuns(list_references(study)[0], tables=study.tables)
    first = workload_search.guess_first_search(runs)
    searched = [first]

    def settle(task):
        if task.search.kind != "allreduce":
            return None
        epochs = searched[-1].epochs * 2 * (1 - saving)
        searched.append(structs.replace(task.search, epochs=epochs))
        return searched[-1]

    workload_table.derive_searches(study, runs, first, tmp_path, settle)
    assert searched[-1].ranks * searched[-1].accumulation == largest


def test_later_sizes_change_no_rate(pilot):
    find_rates, tasks = pilot
    before = find_rates("16,24")
    tasks.clear()
    assert find_rates("16") == {16: before[16]}
    assert not tasks
    assert find_rates("16,24,64").items() >= before.items()
    assert tasks == [("allreduce", 64), ("sgp", 64)]


@pytest.mark.parametrize(
    ("kind", "ranks", "accumulation", "factor"),
    [
        ("allreduce", 8, 1, 1.0),
        ("allreduce", 8, 4, 2.0),
        ("allreduce", 8, 16, 8**0.5),
        ("allreduce", 2, 1, 0.5),
        ("sgp", 8, 1, 0.8),
        ("sgp", 8, 4, 0.8 * 4**0.25),
        ("sgp", 2, 1, 0.5),
    ],
)
def test_adams_rates_up_to_8_ranks_follow_from_one_search(
    pilot, kind, ranks, accumulation, factor
):
    find_rates, tasks = pilot
    change = f"algorithm.compute.accumulation={accumulation}"
    rates = find_rates(ranks, kind, change, revision=revisions.LATEST)
    assert rates == {ranks: pytest.approx(0.01 * factor, rel=0.01)}
    assert "allreduce" not in dict(tasks)


@pytest.mark.slow
def test_a_larger_size_is_searched_and_changes_no_derived_rate(pilot):
    find_rates, tasks = pilot
    change = "algorithm.compute.accumulation=2"
    rates = find_rates("8,16", "allreduce", change, revision=revisions.LATEST)
    assert rates == {8: 0.0141, 16: 0.01}
    assert tasks == [("allreduce", 16), ("allreduce", 32)]


@pytest.mark.parametrize(
    ("revision", "batches", "kind", "dtype"),
    [
        (revisions.LATEST, 8, "allreduce-bucketed", "bfloat16"),
        (revisions.LATEST, 1, "allreduce", None),
        (revisions.FIRST, 8, "allreduce", None),
    ],
)
def test_a_large_model_overlaps_and_sends_16_bits_on_mpi(
    tmp_path, revision, batches, kind, dtype
):
    study = read_study("sweep", [*STUDY, "forms.large_model=true"])
    store = RunStore(tmp_path, 2, Machine(), 2, print)
    runs = PilotRuns(
        list_references(study)[0], store, tables=study.tables, revision=revision
    )
    algorithm = runs.build_baseline(batches).algorithm
    assert algorithm.kind == kind
    assert algorithm.settings.get("communication_dtype") == dtype


@pytest.mark.parametrize("ranks", [1, 2, 3, 16])
def test_an_added_algorithm_is_searched_at_any_size(pilot, ranks):
    find_rates, tasks = pilot
    derived = 0.7 * 0.01 * math.sqrt(min(1, ranks / 8))
    assert find_rates(ranks, "localsgd") == {ranks: pytest.approx(derived / 4, 0.01)}
    assert tasks[-1] == ("localsgd", ranks)


@pytest.mark.parametrize(("power", "count"), [(0, 3), (1, 4), (-3, 6), (50, 9)])
def test_a_search_goes_on_only_while_its_best_rate_is_at_an_edge(power, count):
    best = 0.01 * rate_search.RATE_RATIO**power
    scores = rate_search.climb(lambda lr: abs(math.log(lr / best)), 0.01)
    assert len(scores) == count
    assert (min(scores) < best < max(scores)) == (power != 50)

"""The forms of the standard benchmark's rows."""

from collections import Counter

import pytest
from msgspec import structs

from dsgd_bench.config import read_study
from dsgd_bench.config.standard import benchmark_forms as forms

ROWS = "allreduce", "adpsgd", "dasgd", "sgp", "odsgd"


def standard(*changes, name="standard"):
    return read_study(name, ["compute.device=cpu", *changes]).trials


def simulated(nodes, ranks_per_node):
    network = "network.preset=ethernet-10", f"network.ranks_per_node={ranks_per_node}"
    return standard(f"study.nodes={nodes}", *network)


@pytest.mark.parametrize(
    ("nodes", "ranks_per_node", "count"), [(4, 1, 2), (1, 4, 2), (3, 4, 3)]
)
def test_all_rows_get_equally_many_pilots(nodes, ranks_per_node, count):
    pilots = [*filter(forms.is_pilot, simulated(nodes, ranks_per_node))]
    assert Counter(forms.form_of(x).row for x in pilots) == dict.fromkeys(ROWS, count)
    assert sorted(Counter(map(forms.identify_choice, pilots)).values()) == [count] * 5


def test_a_worker_per_node_has_the_batch_of_all_its_ranks():
    grouped = [trial for trial in simulated(3, 4) if trial.ranks_per_worker > 1]
    assert {(x.ranks, x.mpi_ranks, x.problem.batch) for x in grouped} == {(3, 12, 128)}


def test_nodes_of_different_sizes_have_no_worker_per_node():
    trial = next(filter(forms.is_first_form, standard("study.ranks=8")))
    trial = structs.replace(trial, nodes=2)
    assert len([*forms.with_node_workers(trial, (4, 4))]) == 2
    assert [*forms.with_node_workers(trial, (5, 3))] == [trial]


@pytest.mark.parametrize(
    ("name", "selected", "kinds"),
    [
        ("standard", "adpsgd,sgp", {"adpsgd", "adpsgd-shared", "sgp", "osgp"}),
        ("standard", "osgp,localsgd", {"osgp", "localsgd"}),
        ("standard-1", "adpsgd,sgp", {"adpsgd", "sgp"}),
    ],
)
def test_the_name_of_a_row_selects_all_its_forms(name, selected, kinds):
    trials = standard(f"algorithm.kind={selected}", name=name)
    assert {trial.algorithm.kind for trial in trials} == kinds


def test_other_settings_are_no_form():
    trials = standard("algorithm.kind=osgp", "algorithm.tau=2")
    assert {forms.form_of(trial) for trial in trials} == {None}

"""One worker per node: where the form exists, and the settings of grouped workers."""

import pytest
from msgspec import structs

from dsgd_bench.config import networks, read_study
from dsgd_bench.config.cells import candidates, node_forms, protocols
from dsgd_bench.config.cluster import Cluster
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.nodes import NodeLayout
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import allocation

SMALL = {"axes.algorithms": ["sgp"], "axes.slowdowns": ["none"]}

DILUTED = {
    "problem.kind": "diluted-digits",
    "problem.critical_batch": 3200,
    "problem.model_batch": 32,
}


def list_grouped(study):
    return [trial for trial in study.trials if trial.cell.is_per_node]


def list_ids(trials):
    return sorted(map(trial_id, trials))


def read_settings(trial):
    optimizer = trial.optimizer
    return optimizer.lr, optimizer.momentum, trial.budget, trial.origins


@pytest.mark.parametrize("changes", [{}, {"forms.probe": True}, DILUTED])
@pytest.mark.slow
def test_gossip_gets_the_form_in_every_condition_beside_its_former_trials(changes):
    changes = changes | {"study.ranks": 6}
    former = read_study("sweep", changes)
    study = read_study("sweep", changes, allocation=[2, 2, 2])
    grouped = list_grouped(study)
    assert list_ids(study.trials) == list_ids([*former.trials, *grouped])
    assert {(trial.ranks, trial.ranks_per_worker) for trial in grouped} == {(3, 2)}
    assert {(trial.cell.condition, trial.cell.row) for trial in grouped} == {
        (trial.cell.condition, row)
        for trial in former.trials
        for row in ("adpsgd", "dasgd", "sgp")
    }


@pytest.mark.parametrize(
    ("size", "layout", "expected"),
    [
        ({"study.ranks": 8}, {}, 0),
        ({"study.ranks": 8}, {"allocation": [2]}, 0),
        ({"study.ranks": 8}, {"allocation": [8], "node_sizes": [4]}, 0),
        ({"study.ranks": 4}, {"allocation": [1, 1, 1, 1]}, 0),
        ({"study.ranks": 4}, {"allocation": [4, 4]}, 0),
        ({"study.ranks": 8}, {"allocation": [4, 4, 2]}, 4),
        ({"study.ranks": 6}, {"node_sizes": [4]}, 3),  # a job spreads its ranks
        ({"study.ranks": 6}, {"node_sizes": [2], "allocation": [2]}, 2),
        ({"study.nodes": 3}, {"node_sizes": [3]}, 3),
        ({"study.nodes": 2}, {"allocation": [2, 2, 1]}, 2),
        ({"study.ranks": "all"}, {"allocation": [5, 5]}, 5),
        ({"study.ranks": 6, "network.ranks_per_node": 3}, {"allocation": [2] * 3}, 3),
    ],
)
def test_a_worker_has_the_ranks_of_one_node(size, layout, expected):
    study = read_study("sweep", SMALL | size, **layout)
    sizes = [trial.ranks_per_worker for trial in list_grouped(study)]
    assert sizes == ([expected] if expected else [])
    assert node_forms.explain_absence(study) == []


@pytest.mark.parametrize(
    ("changes", "sizes", "reason"),
    [
        ({}, [4, 2], "between 2 and 4 ranks"),
        ({}, [4, 4], "between 2 and 4 ranks"),
        ({"slowdown.links": {"ranks": [3], "seconds": 0.01}}, [3, 3], "single ranks"),
    ],
)
def test_a_note_says_why_there_are_no_groups(changes, sizes, reason):
    changes = {"axes.algorithms": ["sgp"], "study.ranks": 6} | changes
    study = read_study("sweep", changes, allocation=sizes)
    (note,) = node_forms.explain_absence(study)
    assert reason in note
    assert not list_grouped(study)


@pytest.mark.parametrize("size", [1, 2, "node"])
def test_a_written_group_size_stands(size):
    changes = SMALL | {"study.ranks": 8, "study.ranks_per_worker": size}
    study = read_study("sweep", changes, node_sizes=[4, 4], allocation=[4, 4])
    assert not list_grouped(study)
    assert {x.ranks_per_worker for x in study.trials} == {4 if size == "node" else size}


def test_a_written_group_must_fit_the_requested_nodes():
    changes = SMALL | {"study.nodes": 3, "study.ranks_per_worker": 3}
    with pytest.raises(ConfigError, match="a group would span nodes"):
        read_study("sweep", changes, node_sizes=[4])


@pytest.mark.slow
def test_a_simulation_groups_the_ranks_of_its_own_nodes():
    changes = SMALL | {"study.ranks": 8}
    former = read_study("sweep", changes)
    measured = read_study("sweep", changes, allocation=[2] * 4)
    for gpus, expected in (None, []), (2, [2]), (4, [4]), (8, []):
        node = Cluster(ranks_per_node=gpus)
        studies = [networks.with_simulated_network(x, node) for x in (former, measured)]
        assert list_ids(studies[0].trials) == list_ids(studies[1].trials)
        assert [x.ranks_per_worker for x in list_grouped(studies[0])] == expected


@pytest.mark.parametrize(
    ("hosts", "ranks_per_node", "expected"),
    [
        ("", 2, []),  # a plain mpiexec knows only this host
        ("a:3,b:3", 0, [3]),
        ("a,b,c", 0, [2]),
        ("a,b,c", 3, [3]),
        ("a:4,b:4", 0, []),
    ],
)
def test_a_launch_groups_the_ranks_of_its_hosts(hosts, ranks_per_node, expected):
    options = ("-hosts", hosts) if hosts else ()
    launcher = "mpiexec", *options, "-n", "{ranks}"
    machine = Machine(launcher=launcher, ranks_per_node=ranks_per_node)
    layout = {"node_sizes": machine.node_sizes, "allocation": [ranks_per_node or 2]}
    study = read_study("sweep", SMALL | {"study.ranks": 6}, **layout)
    fitted = allocation.fit_groups(study, machine)
    for each in fitted, read_study(fitted):
        assert [trial.ranks_per_worker for trial in list_grouped(each)] == expected
    assert bool(node_forms.explain_absence(fitted)) == (hosts == "a:4,b:4")


def test_a_study_is_read_again_only_for_nodes_with_other_groups():
    study = read_study("sweep", SMALL | {"study.ranks": 4})
    assert node_forms.fits(study, NodeLayout((), (2,)))
    assert not node_forms.fits(study, NodeLayout((), (2, 2)))


def test_a_search_has_the_grouped_forms():
    study = read_study("sweep", SMALL | {"study.ranks": 4}, allocation=[2, 2])
    assert list_grouped(study)
    assert len(list_grouped(candidates.close(study))) == len(list_grouped(study))


@pytest.mark.parametrize("kind", ["allreduce", "adpsgd", "dasgd", "sgp", "osgp"])
@pytest.mark.parametrize("size", [2, 3, 8])
def test_the_formula_treats_a_group_like_one_rank_with_its_batch(kind, size):
    cell = DILUTED | {"algorithm.kind": kind, "slowdown.kind": "none"}
    group = {"study.ranks": 4 * size, "study.ranks_per_worker": size}
    (grouped,) = read_study("sweep", cell | group).trials
    single = {"study.ranks": 4, "problem.batch": 2 * size}
    (flat,) = read_study("sweep", cell | single).trials
    assert read_settings(grouped) == read_settings(flat)
    assert grouped.origins["rate"] == "formula"


def test_a_broadcast_lags_fewer_steps_if_a_group_waits_for_its_delays():
    cell = DILUTED | {"algorithm.kind": "dasgd", "slowdown.kind": "heavy-tailed"}
    cell |= {"compute.parameters": 10**6, "network.preset": "ethernet-10"}
    group = {
        "study.ranks": 16,
        "study.ranks_per_worker": 4,
        "network.ranks_per_node": 4,
    }
    (grouped,) = read_study("sweep", cell | group).trials
    (flat,) = read_study("sweep", cell | {"study.ranks": 4, "problem.batch": 8}).trials
    assert grouped.budget.epochs < flat.budget.epochs


@pytest.mark.parametrize(("workers", "size"), [(2, 4), (8, 2), (4, 8)])
def test_a_group_gets_the_search_with_its_workers_and_its_batch(workers, size):
    table = protocols.SHIPPED.read_searches()
    changes = {"algorithm.kind": "osgp", "slowdown.kind": "none"}
    changes |= {"study.ranks": workers * size, "study.ranks_per_worker": size}
    (trial,) = read_study("sweep", changes).trials
    form = "osgp", workers, size
    (search,) = (x for x in table if (x.kind, x.ranks, x.accumulation) == form)
    assert trial.optimizer.lr == pytest.approx(search.lr, rel=0.01)
    assert (trial.optimizer.momentum, trial.budget.epochs) == (
        search.momentum,
        search.budget,
    )
    assert trial.origins["rate"] == "searched"


@pytest.mark.slow
def test_a_copy_of_a_protocol_needs_one_entry_and_its_table(monkeypatch):
    copy = structs.replace(protocols.SHIPPED, version=4, name="sweep-4")
    halved = [
        structs.replace(x, lr=x.lr / 2) for x in protocols.SHIPPED.read_searches()
    ]
    changes = {"study.ranks": 4, "forms.probe": True}
    original = read_study("sweep", changes, allocation=[2, 2]).trials

    def read_table(path, read=protocols._read_table):
        return tuple(halved) if path == copy.path else read(path)

    monkeypatch.setattr(protocols, "PROTOCOLS", [*protocols.PROTOCOLS, copy])
    monkeypatch.setattr(protocols, "_read_table", read_table)
    changes["tune.reuse"] = copy.name
    copied = read_study("sweep", changes, allocation=[2, 2]).trials
    for before, after in zip(original, copied, strict=True):
        assert (after.protocol, after.cell) == (4, before.cell)
        assert (after.algorithm, after.budget) == (before.algorithm, before.budget)
        assert after.optimizer.lr == pytest.approx(before.optimizer.lr / 2, rel=0.01)

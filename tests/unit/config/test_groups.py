"""The study key ``ranks_per_worker``."""

import tomllib

import pytest

from dsgd_bench.batch.groups import TrialGroup
from dsgd_bench.cli.commands.plan import print_plan
from dsgd_bench.config import groups, naming, networks, read_study, select_ranks
from dsgd_bench.config.cluster import Cluster
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.to_toml import format_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.batch import SlurmSpec
from dsgd_bench.spec.trial import Trial

TABLES = {
    "study": {"ranks": 12, "budget": {"steps": 5}},
    "problem": {"kind": "quadratic", "batch": 3},
    "algorithm": {"kind": "sgp"},
}
KEY = "study.ranks_per_worker"


def test_a_group_is_one_participant_with_the_batches_of_its_ranks():
    study = read_study(TABLES, {KEY: 4})
    (trial,) = select_ranks(study, [12]).trials
    assert (trial.ranks, trial.problem.batch) == (3, 12)
    assert (trial.mpi_ranks, trial.rank_batch) == (12, 3)
    assert "on 12 ranks in groups of 4" in naming.describe_trial(trial)
    assert Trial.from_json(trial.to_json()) == trial
    assert read_study(tomllib.loads(format_study(trial.flat()))).trials == (trial,)


def test_a_sweep_keeps_the_id_and_the_stored_form_of_single_ranks():
    (plain,) = read_study(TABLES).trials
    swept = read_study(TABLES, {KEY: [1, 2, "node"]}).trials
    by_size = {trial.ranks_per_worker: trial for trial in swept}
    assert sorted(by_size) == [1, 2, 12]
    assert trial_id(by_size[1]) == trial_id(plain) != trial_id(by_size[2])
    assert "ranks_per_worker" not in plain.to_json()


def test_the_default_network_has_the_nodes_of_its_preset():
    emulated = {"compute.mode": "emulated", "compute.seconds": 0.1}
    study = read_study(TABLES, {KEY: "node", **emulated})
    named = networks.with_simulated_network(study, Cluster("ethernet-10"))
    assert networks.with_simulated_network(study).trials == named.trials


def test_the_plan_shows_the_groups(capsys):
    print_plan(read_study(TABLES, {KEY: 4}))
    assert "groups: 12 ranks form 3 groups of 4" in capsys.readouterr().out


def test_the_size_of_a_node_comes_from_the_network_or_the_machine():
    study = read_study(TABLES, {KEY: "node"}, node_sizes=[4])
    assert study.trials[0].ranks_per_worker == 4
    assert read_study(study, {"study.ranks": 8}).trials[0].ranks_per_worker == 4
    assert read_study(study, {"study.ranks": 2}).trials[0].ranks_per_worker == 2
    assert groups.fits(study, [4])
    assert not groups.fits(study, [6])
    emulated = {"compute.mode": "emulated", "compute.seconds": 0.1}
    simulated = read_study(study, {"network.ranks_per_node": 6, **emulated})
    assert simulated.trials[0].ranks_per_worker == 6


SLOW = {"slowdown.kind": "constant", "slowdown.factor": 2, "slowdown.mode": "added"}


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({KEY: 5}, "is 5, which does not divide the 12 ranks"),
        ({KEY: 0}, KEY),
        ({KEY: 2.5}, KEY),
        ({KEY: "nodes"}, 'must be a number or "node"'),
        ({KEY: "node"}, "the nodes have between 4 and 8 ranks"),
        (
            {KEY: 6, "algorithm.kind": "asgd", "algorithm.servers": 2},
            "set study.ranks to at least 18",
        ),
        ({KEY: 4, "slowdown.ranks": [12], **SLOW}, "use ranks from 0 to 11"),
        (
            {KEY: 4, "algorithm.kind": "asgd", "slowdown.ranks": [9], **SLOW},
            "use worker ranks, from 0 to 7",
        ),
        ({KEY: 4, "slowdown.links.ranks": [3]}, "links connect groups"),
    ],
)
def test_invalid_groups_are_rejected(changes, message):
    with pytest.raises(ConfigError, match=message):
        read_study(TABLES, changes, node_sizes=[8, 4])


def test_a_batch_job_never_splits_a_group_between_nodes():
    trials = read_study(TABLES, {KEY: [1, 4]}).trials
    slurm = SlurmSpec(template="cpu", ranks_per_node=8, time="0:10:00")
    job = TrialGroup(trials=trials, seconds=None, batch=slurm, cores_per_rank=1)
    assert (job.ranks, job.nodes, job.ranks_per_node) == (12, 2, 8)

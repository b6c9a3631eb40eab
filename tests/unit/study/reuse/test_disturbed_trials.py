"""``--rerun-disturbed`` runs no other trial, and keeps the placement or refuses."""

from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec import structs

from dsgd_bench import config
from dsgd_bench.batch.groups import Submission
from dsgd_bench.cli import dispatch
from dsgd_bench.cli.rerun_option import (
    select_for_run,
    select_for_submit,
    take_recorded_rounds,
)
from dsgd_bench.config import shipped
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import allocation
from dsgd_bench.study.reuse import disturbed_trials
from dsgd_bench.trace import pending

STUDY = """\
study = { ranks = 4, budget = { steps = 8 }, repeats = 3 }
problem = { kind = "quadratic", dimension = 6 }
algorithm = { kind = "allreduce" }
"""

RESULTS, HOSTS = Path("results"), list("aabb")
WITH_HOSTS = Machine(launcher=("mpiexec", "-hosts", "a:2,b:2", "-n", "{ranks}"))


@pytest.fixture
def study(tmp_path, monkeypatch):
    """Return a study with a disturbed and a quiet run on two hosts, and no third."""
    monkeypatch.chdir(tmp_path)
    Path("tiny.toml").write_text(STUDY)
    study = config.read_study("tiny.toml")
    for trial in study.trials[:2]:
        folder = TrialFolder(RESULTS / "tiny" / trial_id(trial))
        folder.path.mkdir(parents=True)
        Job("tiny", trial, WITH_HOSTS).write(folder.job)
        folder.ready.touch()

    def open_trace(path):
        is_first = path.parent.name == trial_id(study.trials[0])
        return SimpleNamespace(provenance={"hosts": HOSTS}, lost=is_first or None)

    monkeypatch.setattr(disturbed_trials, "open_trace", open_trace)
    monkeypatch.setattr(disturbed_trials, "find_disturbance", lambda trace: trace.lost)
    return study


def test_a_trial_without_a_result_is_run_only_if_it_was_set_aside(study):
    selected = select_for_run(study, WITH_HOSTS, RESULTS)
    assert selected.trials == study.trials[:2]
    assert disturbed_trials.set_aside(selected, RESULTS) == {trial_id(study.trials[0])}
    assert select_for_run(study, Machine(), RESULTS, "ccdd").trials == selected.trials
    with pytest.raises(ConfigError, match="it ran on 2 nodes"):
        select_for_run(study, Machine(), RESULTS)


@pytest.mark.parametrize(("confirm", "repeats"), [(True, None), (False, 9)])
def test_earlier_rounds_are_included_and_no_new_one_begins(study, confirm, repeats):
    first = config.read_study("tiny.toml", ["study.repeats=1"])
    further = tuple(trial for trial in study.trials if trial.repeat)
    for part in first, structs.replace(first, trials=further):
        pending.record(part, RESULTS)
    given = SimpleNamespace(confirm=confirm, until_significant=repeats, results=RESULTS)
    whole = take_recorded_rounds(first, given)
    assert set(map(trial_id, whole.trials)) == set(map(trial_id, study.trials))
    assert (given.confirm, given.until_significant) == (False, None)


@pytest.mark.usefixtures("study")
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ([], "on 1 node, but it ran on 2 nodes"),
        (["--results=elsewhere"], "finds no finished trial"),
        (["--set=optimizer.lr=0.7"], "finds no finished trial"),
    ],
)
def test_a_command_that_cannot_repeat_them_changes_nothing(options, message, capsys):
    before = set(Path().rglob("*"))
    assert dispatch.main(["run", "tiny.toml", "--rerun-disturbed", *options]) == 2
    assert message in capsys.readouterr().err
    assert set(Path().rglob("*")) == before


@pytest.mark.parametrize("rank_nodes", ["aaaa", "aaab", "abcd", "aaaabbbb"])
def test_an_mpi_job_needs_the_same_ranks_per_node(study, rank_nodes):
    with pytest.raises(ConfigError, match="it ran on 2 nodes"):
        select_for_run(study, Machine(), RESULTS, rank_nodes)


def test_a_launcher_with_other_hosts_is_refused(study):
    machine = Machine(launcher=("mpiexec", "-hosts", "a:4", "-n", "{ranks}"))
    with pytest.raises(ConfigError, match="another launcher"):
        select_for_run(study, machine, RESULTS)


@pytest.mark.parametrize(("sizes", "nodes"), [((2, 2, 2), 2), ((4, 4), 1), ((), 1)])
def test_a_launch_takes_the_fewest_nodes_of_its_job(study, sizes, nodes, monkeypatch):
    monkeypatch.setattr(allocation, "batch_allocation", lambda _: sizes)
    assert allocation.count_launched_nodes(study.trials[0], Machine()) == nodes


def test_a_submission_needs_as_many_nodes(study):
    file = shipped.machine_file(Path("slurm-cpu"))

    def select(ranks_per_node):
        machine = config.read_machine(file)
        slurm = structs.replace(machine.slurm, ranks_per_node=ranks_per_node)
        machine = structs.replace(machine, slurm=slurm)
        return select_for_submit(study, Submission(study, (), machine, file, RESULTS))

    assert select(2).trials == study.trials[:2]
    with pytest.raises(ConfigError, match="on 1 node, but"):
        select(4)

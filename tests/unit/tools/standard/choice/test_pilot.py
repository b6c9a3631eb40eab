"""The pilot that chooses each row's form in the standard benchmark."""

import shutil

import pytest
from msgspec import structs

import dsgd_bench as db
from dsgd_bench.config.standard import benchmark_forms as forms
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.tools.standard.choice.pilot import Pilot
from dsgd_bench.trace import trials

pytestmark = pytest.mark.slow


def simulate(results, *changes, kind="sgp"):
    """Return the folder of each trial, of two repeats on 10 Gbit/s Ethernet."""
    fixed = "network.preset=ethernet-10", "study.repeats=2", "slowdown.kind=none"
    study = db.read_study("standard", [*fixed, f"algorithm.kind={kind}", *changes])
    db.simulate(study, results=results, progress=False)
    return {
        trials.read_trial(x).to_json(): x for x in trials.find(results / "standard")
    }


def later_repeats(folders):
    """Return the reason for the omission of each form's second repeat."""
    found = map(trials.read_trial, folders.values())
    return {
        (trial.algorithm.kind, trial.ranks_per_worker): folders[
            trial.to_json()
        ].omission
        for trial in found
        if trial.repeat
    }


def test_overlap_wins_where_a_transfer_takes_as_long_as_a_gradient(tmp_path):
    assert later_repeats(simulate(tmp_path)) == {
        ("osgp", 1): "",
        ("sgp", 1): "pilot: the stronger form is overlapped",
    }


def test_the_pilot_judges_by_hours_and_not_by_throughput(tmp_path):
    """With free transfers, the overlap saves no time, and its delay costs samples."""
    free = "network.inter_node.bandwidth=1e15", "network.update.rate=1e17"
    reasons = later_repeats(simulate(tmp_path, "study.nodes=16", *free))
    assert (bool(reasons["osgp", 1]), reasons["sgp", 1]) == (True, "")


def test_a_worker_per_node_wins_where_ranks_share_a_slow_link(tmp_path):
    folders = simulate(tmp_path, "study.nodes=2", "network.ranks_per_node=4")
    assert [form for form, why in later_repeats(folders).items() if not why] == [
        ("osgp", 4)
    ]


def test_the_heavy_tail_gets_a_worker_per_rank_where_the_pilot_prefers_nodes(tmp_path):
    cluster = "network.preset=nvlink-infiniband", "study.nodes=2"
    folders = simulate(
        tmp_path, *cluster, "slowdown.kind=none,heavy-tailed", kind="dasgd"
    )
    ran = [trials.read_trial(x) for x in folders.values() if not x.omission]
    layouts = {(x.slowdown.kind, x.ranks_per_worker) for x in ran if x.repeat}
    assert layouts == {("none", 8), ("heavy-tailed", 1)}


def test_a_resubmitted_job_follows_the_stored_pilots(tmp_path):
    folders = simulate(tmp_path)
    stored = [*map(trials.read_trial, folders.values())]
    later = [trial for trial in stored if not forms.is_pilot(trial)]
    for trial in later:
        shutil.rmtree(folders[trial.to_json()].path)
    pilot = Pilot(later, trials.TrialLocator(tmp_path / "standard"))
    defeats = {x.algorithm.kind: bool(pilot.explain_omission(x)) for x in later}
    assert defeats == {"osgp": False, "sgp": True}


def test_trials_wait_for_a_running_pilot_but_not_for_a_failed_one(tmp_path):
    folders = simulate(tmp_path)
    planned = [*map(trials.read_trial, folders.values())]
    best = next(x for x in planned if forms.is_pilot(x) and forms.is_first_form(x))
    folder = TrialFolder(folders[best.to_json()].path)
    folder.ready.unlink()
    later = structs.replace(best, repeat=1, seed=1)
    pilot = Pilot(planned, trials.TrialLocator(tmp_path / "standard"))
    assert pilot.is_pending(later)
    folder.fail("the library crashed")
    assert not pilot.is_pending(later)
    assert pilot.explain_omission(later) == "pilot: the stronger form is inline"


def test_a_worker_that_never_waits_is_not_omitted_for_its_traffic(tmp_path):
    """One sum to three others takes 2.5 s at 1 Gbit/s; the limit of a round is 2 s."""
    changes = "network.inter_node.bandwidth=1e9", "study.repeats=1"
    folders = simulate(tmp_path, *changes, kind="dasgd")
    assert {folder.omission for folder in folders.values()} == {""}

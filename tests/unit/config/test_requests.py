"""Every requested value has a trial, or is named as left out."""

import re
import tomllib

import pytest

from dsgd_bench.config import read_study, select_ranks, shipped
from dsgd_bench.config.cells import requests, variants
from dsgd_bench.config.cluster import Cluster
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.networks import with_simulated_network
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.preparation import prepare_study
from dsgd_bench.study.site import Site

SWEEP = tomllib.loads(shipped.study_file("sweep").read_text())
STUDY = {
    "study": {"ranks": [2, 3], "budget": {"epochs": 1}},
    "problem": {"kind": "mlp"},
    "compute": {"mode": "emulated", "seconds": 0.01},
    "algorithm": {"kind": ["allreduce", "sgp"]},
}
SLOW = {"conditions": {"slow GPUs": {"compute": {"seconds": 0.02}}}}
STRAGGLER = {"kind": "constant", "ranks": [0], "factor": 2}


def read(slowdowns, changes=None, tables="sweep"):
    given = {"axes.algorithms": ["allreduce"], "axes.slowdowns": slowdowns}
    return read_study(tables, given | {"study.ranks": 2} | (changes or {}))


def list_left_out(study):
    return {(x.name, x.condition) if x.condition else x.name for x in study.omissions}


def list_columns(study):
    return {trial.cell.condition for trial in study.trials}


def list_ids(study):
    return set(map(trial_id, study.trials))


@pytest.mark.parametrize(
    ("slowdowns", "expected"),
    [
        (["1Gbit"], "powersgd"),
        (["none", "1Gbit"], ("powersgd", "large messages at 1 Gbit/s")),
    ],
)
def test_an_algorithm_that_cannot_run_is_named_with_the_reason(slowdowns, expected):
    study = read(slowdowns, {"axes.algorithms": ["powersgd"]})
    for each in study, read_study(study):
        assert list_left_out(each) == {expected}
        assert "falsify the compression" in requests.describe(each.omissions)


@pytest.mark.parametrize(
    ("changes", "is_requested"),
    [
        ({"axes.slowdowns": ["4x"]}, False),
        ({"slowdown.kind": "none"}, False),
        ({"study.ranks": 1}, False),
        ({"study.ranks": 1, "axes.slowdowns": ["none", "slow GPUs"]}, True),
    ],
)
def test_a_shipped_condition_is_requested_only_by_name(
    changes, is_requested, tmp_path, monkeypatch
):
    path = tmp_path / "sweep.toml"
    table = '[conditions."slow GPUs"]\ncompute.seconds = 0.02\n'
    path.write_text(shipped.study_file("sweep").read_text() + table)
    changes = {"axes.algorithms": ["allreduce"], "study.ranks": 2} | changes
    assert "slow GPUs" in list_left_out(read_study(path, changes))  # in a user's copy
    monkeypatch.setattr(shipped, "STUDIES", tmp_path)
    study = read_study(path, changes)
    for each in study, read_study(study):
        assert list_left_out(each) == ({"slow GPUs"} if is_requested else set())


def test_the_control_is_left_out_only_if_it_is_named():
    assert not read(["delays"]).omissions
    study = read(["delays"], {"axes.algorithms": ["independent"]})
    assert list_left_out(read_study(study)) == {"independent"}


def test_an_algorithm_runs_beside_its_named_variant():
    study = read(["none"], {"axes.algorithms": ["odsgd", "odsgd-colocated"]})
    assert {"odsgd", "odsgd-colocated"} <= {t.algorithm.kind for t in study.trials}


@pytest.mark.parametrize(
    ("name", "rate", "column"),
    [
        ("1Gbit", 1e9, "large messages, all links 1 Gbit/s, 1 ms later"),
        ("large-messages", 0, "large messages, all links 1 ms later"),
    ],
)
def test_large_messages_run_with_a_written_latency(name, rate, column):
    study = read([name], {"slowdown.links.seconds": 0.001})
    links = {
        (t.slowdown.links.bandwidth, t.slowdown.links.seconds) for t in study.trials
    }
    assert (links, list_columns(study)) == ({(rate, 0.001)}, {column})
    assert all(trial.compute.parameters for trial in study.trials)


def test_a_link_rate_runs_with_each_gradient_time():
    study = read(["none", "1Gbit"], {"compute.seconds": [0.01, 0.05]})
    found = {(t.slowdown.links.bandwidth, t.compute.seconds) for t in study.trials}
    assert found == {(0, 0.01), (0, 0.05), (1e9, 0.01), (1e9, 0.05)}


@pytest.mark.parametrize(
    ("tables", "changes", "columns", "left_out"),
    [
        ({"slowdown": STRAGGLER}, {}, {"one rank 2 times slower", "slow GPUs"}, set()),
        ({}, {"algorithm.kind": "sgp"}, {"no slowdown", "slow GPUs"}, set()),
        ({}, {"axes.slowdowns": ["slow GPUs"]}, {"slow GPUs"}, {"2 ranks"}),
        ({}, {"axes.slowdowns": ["none"]}, {""}, {"slow GPUs"}),
        ({}, {"study.ranks": 1}, {"no slowdown"}, {"slow GPUs"}),
        ({}, {"compute.seconds": 0.02}, {"no slowdown"}, {"slow GPUs"}),
    ],
)
def test_a_named_condition_runs_or_is_left_out(tables, changes, columns, left_out):
    study = read_study(read_study(STUDY | SLOW | tables, changes))
    assert (list_columns(study), list_left_out(study)) == (columns, left_out)


@pytest.mark.parametrize("name", ["no slowdown", "random delays", "slow links"])
def test_a_condition_cannot_take_the_name_of_another_column(name):
    tables = SWEEP | {"conditions": {name: {"compute": {"seconds": 0.02}}}}
    with pytest.raises(ConfigError, match="name of another column"):
        read_study(tables, {"study.ranks": 2, "axes.algorithms": ["allreduce"]})


@pytest.mark.parametrize(
    "change", [{"large_messages.throttled": True}, {"large_messages.padded": False}]
)
def test_only_a_listed_rate_must_fit_the_simulated_network(change):
    slow = {"network.preset": "ethernet-10", "network.inter_node.bandwidth": 1e9}
    trials = read(["large-messages"], slow | change).trials
    assert 2.5e9 in {trial.slowdown.links.bandwidth for trial in trials}
    with pytest.raises(ConfigError, match="have only 1 Gbit/s"):
        read(["2.5Gbit"], slow)


@pytest.mark.parametrize("slowdown", ["delays", "1Gbit"])
def test_a_small_job_runs_a_condition_on_its_largest_size(slowdown):
    changes = {"axes.algorithms": ["allreduce"], "axes.slowdowns": [slowdown]}
    site = Site(Machine(), rank_nodes="aaaaa")
    for sizes, expected, left_out in [
        ({}, {4}, set()),
        ({"study.ranks": [2, 4, 8]}, {2, 4}, {"8 ranks"}),
    ]:
        study = read_study("sweep", changes | sizes)
        fitted = prepare_study(study, site, fits_job=True)
        assert {trial.ranks for trial in fitted.trials} == expected
        assert list_left_out(fitted) == left_out


def test_a_selection_of_sizes_names_what_it_leaves_out():
    study = select_ranks(read_study(STUDY | SLOW), [2, 5])
    assert list_left_out(study) == {"5 ranks", "slow GPUs"}


def test_a_key_changes_the_default_network_but_not_written_links():
    (default, written) = (
        read_study(STUDY | tables, {"network.model": "ports"}).trials[0].network
        for tables in ({}, {"network": {"inter_node": {"latency": 1e-5}}})
    )
    assert (default.model, default.inter_node.bandwidth) == ("ports", 10e9)
    assert (written.model, written.inter_node.bandwidth) == ("ports", 0)


@pytest.mark.parametrize(
    ("rate", "changes"),
    [("25Gbit", {}), ("25Gbit", {"network.model": "ports"}), ("9000Gbit", {})],
)
def test_a_rate_above_the_networks_is_rejected_with_a_working_remedy(rate, changes):
    with pytest.raises(ConfigError, match="only 10 Gbit/s") as error:
        with_simulated_network(read([rate], changes))
    profile = re.search(r"use --profile (\S+)", str(error.value))
    remedy = {
        k: float(v) for k, v in re.findall(r"--set (\S+)=(\d+)", str(error.value))
    }
    study = with_simulated_network(
        read([rate], changes | remedy), Cluster(profile and profile[1])
    )
    for trial in study.trials:
        assert (
            trial.network.inter_node.bandwidth >= trial.slowdown.links.bandwidth > 1e10
        )


def test_a_stragglers_factor_leaves_the_random_delays():
    changes = {"slowdown.factor": [3, 4], "study.ranks": 2, "algorithm.kind": "sgp"}
    trials = read_study("sweep", changes).trials
    found = {(trial.slowdown.kind, trial.slowdown.factor) for trial in trials}
    assert found == {("none", 1), ("constant", 3), ("constant", 4), ("heavy-tailed", 2)}
    alone = read(["delays"], {"slowdown.factor": 3})
    assert {trial.slowdown.factor for trial in alone.trials} == {3}


def test_each_mean_delay_is_a_condition():
    """The mean of a Pareto tail with the index 3 is (factor - 1) / 2."""
    study = read(["delays:20%", "delays:150 %"])
    assert {trial.slowdown.factor for trial in study.trials} == {1.4, 4}
    assert list_ids(read(["delays:50%", "delays"])) == list_ids(read(["delays"]))
    for name in "delays:20", "delays:-5%", "delays:":
        with pytest.raises(ConfigError, match="write delays:20%"):
            read([name])


@pytest.mark.parametrize(
    ("printed", "short"),
    [
        ("one rank 2.5 times slower", "2.5x"),
        ("random delays (mean 20 %)", "delays:20%"),
        ("large messages, throttled", "large-messages"),
        ("slow links (2.5 Gbit/s)", "large-messages"),
        ("large messages at 100 Mbit/s", "100Mbit"),
        ("all links 1 Gbit/s", "1Gbit"),
    ],
)
def test_a_printed_name_selects_its_condition(printed, short):
    assert read(printed.split(", ")).tables == read([short]).tables


def test_a_printed_name_selects_a_slowdown_of_the_study():
    own = STRAGGLER | {"ranks": [0, 1], "factor": [3, 4], "links": {"bandwidth": 1e8}}
    names = ["2 ranks 4 times slower", "all links 100 Mbit/s"]
    study = read_study(STUDY | {"slowdown": own}, {"axes.slowdowns": names})
    found = {(t.slowdown.factor, t.slowdown.links.bandwidth) for t in study.trials}
    assert found == {(4, 1e8)}
    names = ["one rank 4 times slower"]
    study = read_study(STUDY | {"slowdown": own}, {"axes.slowdowns": names})
    assert {(t.slowdown.factor, t.slowdown.ranks) for t in study.trials} == {(4, (0,))}


@pytest.mark.parametrize(
    "changes",
    [
        {"conditions": {f"c{i}": {"compute": {"seconds": i}} for i in range(1, 5001)}},
        {"axes.slowdowns": [f"{rate}Mbit" for rate in range(1, 4001)]},
        {"large_messages.bandwidth": [*range(10**6, 10**6 + 400)], "study.repeats": 9},
    ],
)
def test_too_many_conditions_are_refused_before_any_trial(changes, monkeypatch):
    monkeypatch.delattr(variants.Variants, "list_trials")
    with pytest.raises(ConfigError, match="but the limit is"):
        read_study("sweep", changes)

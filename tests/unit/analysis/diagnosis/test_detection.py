"""The diagnosis of modeled clusters with known faults."""

from collections import Counter
from dataclasses import replace

import numpy as np
import pytest
from msgspec import structs

from dsgd_bench.analysis.diagnosis.detection import diagnose
from dsgd_bench.analysis.diagnosis.findings import Diagnosis
from dsgd_bench.analysis.metrics.disturbance import Disturbance
from dsgd_bench.analysis.metrics.run_record import TimingMetrics
from dsgd_bench.fabric.ring_orders import choose_rings
from tests.support.runs.uneven_runs import LINK, Cluster

HALFWAY = range(6, 12)

FAULTS = {
    "slow host": (Cluster(paces={2: 1.3}), "slow-rank n2"),
    "one of two": (Cluster(2, paces={0: 2}), "slow-rank n0"),
    "one node": (Cluster(1, 3, paces={1: 2}), "slow-rank n0"),
    "slow majority": (Cluster(paces={0: 2, 1: 2, 3: 3}), "slow-rank n0 n1 n3"),
    "one GPU": (Cluster(3, 4, paces={5: 2}), "slow-rank n1"),
    "slow link": (Cluster(links={1: 0.1}), "slow-link n1"),
    "link among three": (Cluster(3, links={1: 0.5}), "slow-link n1"),
    "link among many": (Cluster(128, links={77: 0.56}), "slow-link n77"),
    "alternate links": (Cluster(links={1: 0.3, 3: 0.5}), "slow-link n1 n3"),
    "adjacent links": (Cluster(7, links={1: 0.3, 2: 0.5}), "slow-link n1 n2"),
    "most links": (Cluster(5, links={0: 0.4, 2: 0.4, 3: 0.4}), "slow-link n0 n2 n3"),
    "slow sender": (Cluster(senders={3: 0.3}), "slow-link n3"),
    "one NIC": (Cluster(4, 4, nics={9: 0.25}), "slow-link n2"),
    "distant host": (Cluster(far=(0,)), "high-latency n0"),
    "host behind a router": (Cluster(far=(0,), far_seconds=4e-4), "high-latency n0"),
    "distant site": (Cluster(7, far=(1, 4, 5)), "high-latency n1 n4 n5"),
    "racks in order": (Cluster(racks=(0, 0, 1, 1)), "shared-uplink"),
    "many racks": (Cluster(128, racks=(*range(8),) * 16, uplink=4), "shared-uplink"),
    "link in a rack": (
        Cluster(8, racks=(0, 0, 0, 0, 1, 1, 1, 1), links={2: 0.05}),
        "slow-link n2; shared-uplink",
    ),
    "halfway": (
        Cluster(paces={1: 2}, links={3: 0.25}, during=HALFWAY),
        "slow-rank n1; slow-link n3",
    ),
}


def summarize(runs):
    return "; ".join(" ".join([x.fault, *x.hosts]) for x in diagnose(runs).findings)


@pytest.mark.parametrize("name", FAULTS)
def test_a_fault_is_found_on_its_hosts(name):
    cluster, expected = FAULTS[name]
    assert summarize(cluster.run()[::-1]) == expected


@pytest.mark.parametrize("nodes", [4, 5, 6, 8, 16, 64])
@pytest.mark.parametrize("kind", ["links", "senders", "far"])
def test_any_minority_of_faulty_hosts_is_named_exactly(kind, nodes):
    random = np.random.default_rng(0)
    fault = "high-latency" if kind == "far" else "slow-link"
    for count in [1, 2, 2, 3, 4, nodes // 3] * 2:
        chosen = sorted(random.choice(nodes, min(count, (nodes - 1) // 2), False))
        faults = {node: random.uniform(0.1, 0.6) for node in chosen}
        found = summarize(Cluster(nodes, **{kind: faults}).run(3))
        assert found.split() == [fault, *(f"n{node}" for node in chosen)]


@pytest.mark.parametrize("nodes", [1, 2, 3, 4, 7, 32])
@pytest.mark.parametrize("noise", [0.02, 0.1, 0.3])
def test_noise_is_not_a_finding(nodes, noise):
    for seed, trials in enumerate([1, 2, 3, 6, 40]):
        assert not summarize(Cluster(nodes, noise=noise).run(trials, seed=seed))


def test_the_scatter_of_healthy_gpus_is_not_a_finding():
    scatter = np.random.default_rng(0).normal(1, 0.05, 256).clip(0.86, 1.14)
    assert not summarize(Cluster(64, 4, paces=dict(enumerate(scatter))).run())


def test_runs_without_a_result_have_no_diagnosis():
    crashed = [replace(run, times=TimingMetrics()) for run in Cluster().run(2)]
    assert diagnose([]) == diagnose(crashed) == Diagnosis()


def disturb(runs):
    lost = Disturbance(0.5, 0.5, "other processes")
    return [replace(run, times=replace(run.times, disturbance=lost)) for run in runs]


def test_one_disturbed_trial_gives_the_paces():
    runs = disturb(Cluster(3, paces={1: 3}).run(1))
    assert diagnose(runs).paces == (1, pytest.approx(3, 0.1), 1)


@pytest.mark.parametrize("seen", [{"senders": {0: 0.3, 3: 0.3}}, {"racks": (0, 1) * 3}])
def test_a_disturbed_probe_blames_nothing_that_the_trials_refute(seen):
    probe = Cluster(6, **seen).run(1)[0].provenance["ring_probe"]
    runs = Cluster(6, links={5: 0.3}).run(probe=probe)
    assert summarize(disturb(runs)) == "slow-link n5"


def test_racks_are_found_although_short_transfers_are_delayed():
    runs = disturb(Cluster(6, racks=(0, 1, 2) * 2, uplink=0.3).run())
    for ring in runs[0].provenance["ring_probe"]["rings"]:
        for reception in ring[1:]:
            reception[1] = min(reception[1], 0.55 * LINK)
    assert " ".join(diagnose(runs).host_order) == "n0 n3 n1 n4 n2 n5"


@pytest.mark.parametrize("per_node", [1, 2])
def test_the_rates_are_those_with_and_without_the_slow_link(per_node):
    found = diagnose(Cluster(4, per_node, links={1: 0.1}).run())
    rates = np.array([found.ring_rate, found.healthy_rate, *found.host_rates])
    assert rates / LINK == pytest.approx([0.1, 1, 1, 0.1, 1, 1], rel=0.05)


@pytest.mark.parametrize(
    ("racks", "members", "uplink"),
    [(2, 2, 0.5), (2, 2, 1), (2, 4, 2), (3, 2, 0.5), (3, 5, 1), (4, 4, 1), (2, 64, 8)],
)
def test_interleaved_racks_are_put_in_order(racks, members, uplink):
    nodes = racks * members
    cluster = Cluster(nodes, 2, racks=(*range(racks),) * members, uplink=uplink)
    found = diagnose(cluster.run(3))
    in_order = sorted(range(nodes), key=lambda node: node % racks)
    assert found.host_order == tuple(f"n{node}" for node in in_order)
    assert found.ring_rate == pytest.approx(LINK * uplink / members, rel=0.05)
    assert found.reordered_rate == pytest.approx(LINK * min(uplink, 1), rel=0.05)


@pytest.mark.parametrize("during", [HALFWAY, range(5), range(3, 8), range(3, 12)])
@pytest.mark.parametrize("fault", [{"paces": {1: 2}}, {"links": {1: 0.3}}])
def test_a_temporary_fault_names_its_trials(fault, during):
    runs = Cluster(during=during, **fault).run()
    [finding] = diagnose(runs).findings
    assert finding.trials == {runs[index].trial.id for index in during}
    assert (finding.hosts, finding.has_ended) == (("n1",), during.stop < 12)


@pytest.mark.parametrize("during", [range(1), range(4, 6)])
def test_a_brief_fault_is_not_a_finding(during):
    assert not summarize(Cluster(paces={1: 2}, links={2: 0.3}, during=during).run())


def test_results_without_a_probe_name_a_host_or_both_ends_of_a_link():
    assert summarize(Cluster(links={1: 0.3}).run(probe=False)) == "slow-link n1"
    [finding] = diagnose(Cluster(senders={1: 0.3}).run(probe=False)).findings
    assert finding.links == (("n1", "n2"),)


@pytest.mark.parametrize(
    "record",
    [{"failure": "timed out"}, "text", {"rings": [[]]}, {"rings": [[[9, 0, 0]] * 4]}],
)
def test_a_failed_probe_costs_only_its_own_findings(record):
    runs = Cluster(links={1: 0.3}, far=(2,)).run(probe=record)
    assert summarize(runs) == "slow-link n1"
    assert diagnose(runs).probe_failure


def test_a_fault_of_an_earlier_job_stays_with_its_host_and_its_trials():
    earlier = Cluster(paces={1: 2}, name="old{}").run(4)
    found = diagnose([*earlier, *Cluster().run()[4:]])
    [finding] = found.findings
    assert (found.hosts[1], found.paces, finding.hosts) == ("n1", (), ("old1",))
    assert finding.trials == {run.trial.id for run in earlier}


@pytest.mark.parametrize(("is_shared", "found"), [(False, "slow-rank n2"), (True, "")])
def test_only_shared_cores_raise_the_limit_for_computed_gradients(is_shared, found):
    runs = []
    for run in Cluster(paces={2: 1.3}).run():
        factors = {**run.trial.factors, "compute.mode": "measured"}
        origin = structs.replace(run.origin, oversubscribed=is_shared)
        trial = replace(run.trial, factors=factors)
        runs.append(replace(run, trial=trial, origin=origin))
    assert summarize(runs) == found


@pytest.mark.parametrize(
    "placement", ["aabbcd", "aaaabcd", "abccddee", "aaaabbbbccdde"]
)
@pytest.mark.parametrize("shares_nic", [False, True])
@pytest.mark.parametrize("slow", ["", "a", "d"])
def test_only_a_slow_nic_counts_among_unequal_rank_counts(placement, shares_nic, slow):
    rings = []
    for order in choose_rings(placement):
        edges = sorted((rank, order[index - 1]) for index, rank in enumerate(order))
        flows = Counter(placement[a] for a, b in edges if placement[a] != placement[b])
        rates = [LINK / (flows[host] if shares_nic else 1) for host in placement]
        rates = np.where(np.array([*placement]) == slow, 0.1, 1.0) * rates
        rings.append([[b, float(min(rates[[a, b]])), 5e-5] for a, b in edges])
    provenance = {
        "hosts": list(placement),
        "link_rates": [reception[:2] for reception in rings[0]],
        "ring_probe": {"rings": rings},
    }
    runs = [replace(x, provenance=provenance) for x in Cluster(len(placement)).run(3)]
    assert summarize(runs) == (f"slow-link {slow}" if slow else "")


def test_a_message_that_once_had_a_shared_nic_to_itself_makes_no_link_slow():
    senders_and_mbits = [  # measured on healthy links of 100 Mbit/s
        [(3, 66), (0, 99), (1, 50), (4, 55), (2, 66)],
        [(2, 44), (3, 51), (4, 51), (0, 50), (1, 100)],
        [(3, 98), (0, 99), (1, 49), (4, 50), (2, 67)],
    ]
    rings = [[[a, 1e6 * rate, 5e-5] for a, rate in x] for x in senders_and_mbits]
    provenance = {
        "hosts": list("abccd"),
        "link_rates": [[3, 48e6], [0, 97e6], [1, 49e6], [4, 49e6], [2, 64e6]],
        "ring_probe": {"rings": rings},
    }
    runs = [replace(x, provenance=provenance) for x in Cluster(5).run(4)]
    assert summarize(runs) == ""

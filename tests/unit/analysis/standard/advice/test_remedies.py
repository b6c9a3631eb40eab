"""The advice on a diagnosed cluster, against closed forms."""

import shlex
from dataclasses import replace

import pytest

from dsgd_bench.analysis.standard.advice import advisor
from dsgd_bench.analysis.standard.diagnosis.findings import Diagnosis, Fault, Finding
from dsgd_bench.report.report import render_text_files
from tests.support.marked_runs import (
    BATCH,
    GRADIENT_SECONDS,
    RANK_RATE,
    marked_runs,
    report_of,
)

HOSTS = "node1", "node2", "node3", "node4"
BLOCKING = '{kind="allreduce"}'


def with_slow_ranks(*paces, hosts=HOSTS, **fields):
    ranks = tuple(rank for rank, pace in enumerate(paces) if pace > 1)
    named = tuple(dict.fromkeys(hosts[rank] for rank in ranks))
    finding = Finding(Fault.SLOW_RANK, named, ranks, max(paces), **fields)
    return Diagnosis(hosts, (finding,), paces)


def rate_of(ranks, transfer):
    return ranks * BATCH / (GRADIENT_SECONDS + transfer)


@pytest.fixture
def report_on(monkeypatch):
    def report_on(diagnosis, *configs):
        monkeypatch.setattr(advisor, "diagnose", lambda _: diagnosis)
        return report_of(*configs)

    return report_on


def list_remedies(report):
    return {x["remedy"]: x for x in report.studies[0].verdicts[0].record()["remedies"]}


def list_rates(report):
    return {name: x["samples_per_second"] for name, x in list_remedies(report).items()}


def launch_lines(report):
    (note,) = (x for x in report.studies[0].overview.notes if x.label == "Launch")
    return [shlex.split(line) for line in note.text.split("\n") if line[0] != "#"]


def test_a_slow_host_has_a_cost_and_two_remedies(report_on):
    runs = marked_runs("allreduce", [2 * RANK_RATE] * 3)
    report = report_on(with_slow_ranks(1, 1, 2, 1), runs)
    # The fast ranks of a balanced step have 37 of the 128 samples.
    ranks = {"none": 2, "balance": 128 / 37, "exclude": 3, "repair": 4}
    assert list_rates(report) == pytest.approx(
        {k: x * RANK_RATE for k, x in ranks.items()}
    )
    assert launch_lines(report) == [["sbatch", "--exclude=node3", "--nodes=3", "..."]]
    assert "1.73 times as fast as all-reduce on the cluster" in report.studies[0].lead
    assert "BalancedSampler" in report.brief()
    assert "# Not the advice" in report.brief()


@pytest.mark.parametrize("paces", [(9, 1), (9, 9, 1)])
@pytest.mark.parametrize("is_swept", [False, True])
def test_one_node_is_a_healthy_one(monkeypatch, paces, is_swept):
    nodes = len(paces)
    diagnosis = with_slow_ranks(*paces, hosts=HOSTS[:nodes])
    configs = [marked_runs("sgp", [nodes / 9 * RANK_RATE] * 3, nodes=nodes)]
    if is_swept:
        configs.append(marked_runs("allreduce", [RANK_RATE / 9] * 3, nodes=1))
    by_nodes = {1: Diagnosis(), nodes: diagnosis}
    monkeypatch.setattr(advisor, "diagnose", lambda runs: by_nodes[runs[0].trial.nodes])
    report = report_of(*configs)
    advised = report.studies[0].main_standing.leaders[0]
    assert advised.rate == pytest.approx(RANK_RATE)
    assert advised.deployment.excluded_hosts == HOSTS[: nodes - 1]
    assert "--nodes=1" in launch_lines(report)[0]
    assert "# Not the advice" not in report.brief()


def test_the_recommend_command_leaves_out_the_excluded_host(report_on):
    finding = Finding(Fault.SLOW_LINK, ("node2",), (1,), 100.0)
    diagnosis = Diagnosis(HOSTS, (finding,), ring_rate=1e7, healthy_rate=1e9)
    runs = marked_runs(BLOCKING, [rate_of(4, 50)] * 3, max_batch=None)
    assert "recommend --nodes=3 " in report_on(diagnosis, runs).brief()


def test_an_uplink_has_a_cost_even_in_the_best_order(report_on):
    finding = Finding(
        Fault.SHARED_UPLINK, (), (0, 1, 2, 3), 4.0, (HOSTS[:2], HOSTS[2:])
    )
    diagnosis = Diagnosis(HOSTS, (finding,), (), 1e9, 1e9, link_rate=4e9)
    report = report_on(diagnosis, marked_runs(BLOCKING, [rate_of(4, 0.2)] * 3))
    assert list_rates(report)["repair"] == pytest.approx(rate_of(4, 0.05))


@pytest.mark.parametrize("kind", ["allreduce", "osgp", "sgp"])
def test_accumulation_does_not_hide_a_slow_host(report_on, kind):
    runs = marked_runs(kind, [2 * RANK_RATE] * 3, max_batch=None)
    as_it_is = list_remedies(report_on(with_slow_ranks(1, 1, 2, 1), runs))["none"]
    assert (as_it_is["accumulation"], as_it_is["derived"]) == (1, False)


def test_one_slow_rank_costs_its_whole_node(report_on):
    diagnosis = with_slow_ranks(1, 1, 1, 1, 1, 4, 1, 1, hosts=HOSTS * 2)
    runs = marked_runs("allreduce", [2 * RANK_RATE] * 3, per_node=2)
    excluded = list_remedies(report_on(diagnosis, runs))["exclude"]
    assert (excluded["excluded_hosts"], excluded["excluded_ranks"]) == (
        ["node2"],
        [1, 5],
    )
    assert excluded["samples_per_second"] == pytest.approx(6 * RANK_RATE)


def test_only_the_hosts_that_cost_more_than_they_give_are_excluded(report_on):
    runs = marked_runs("sgp", [RANK_RATE] * 3)
    excluded = list_remedies(report_on(with_slow_ranks(1, 1.2, 4, 1), runs))["exclude"]
    assert excluded["excluded_hosts"] == ["node3"]
    assert excluded["samples_per_second"] == pytest.approx(3 / 1.2 * RANK_RATE)


def test_leaving_out_the_straggler_does_not_keep_the_slow_host_unbalanced(report_on):
    report = report_on(
        with_slow_ranks(1, 1, 2, 1),
        marked_runs("allreduce", [2 * RANK_RATE] * 3),
        marked_runs("allreduce", [4 / 3 * RANK_RATE] * 3, condition="slow rank"),
    )
    calm, slowed = (x.leaders[0].rate for x in report.studies[0].standings.values())
    assert 2.45 * RANK_RATE < slowed < calm


@pytest.mark.parametrize("kind", [BLOCKING, "sgp"])
def test_excluding_a_slow_link_shortens_the_transfer(report_on, kind):
    finding = Finding(Fault.SLOW_LINK, ("node2",), (1,), 10.0)
    diagnosis = Diagnosis(HOSTS, (finding,), ring_rate=1e9, healthy_rate=1e10)
    report = report_on(diagnosis, marked_runs(kind, [rate_of(4, 0.5)] * 3))
    expected = {
        "none": rate_of(4, 0.5),
        "exclude": rate_of(3, 0.05),
        "repair": rate_of(4, 0.05),
    }
    assert list_rates(report) == pytest.approx(expected)


def test_reordering_helps_only_an_all_reduce(report_on):
    racks = HOSTS[::2], HOSTS[1::2]
    finding = Finding(Fault.SHARED_UPLINK, (), (0, 1, 2, 3), 4.0, racks)
    diagnosis = Diagnosis(HOSTS, (finding,), (), 1e9, 1e9, (*racks[0], *racks[1]), 2e9)
    configs = (marked_runs(kind, [rate_of(4, 0.1)] * 3) for kind in (BLOCKING, "sgp"))
    report = report_on(diagnosis, *configs)
    rates = [entry.rate for entry in report.studies[0].main_standing.ranked[:2]]
    assert rates == pytest.approx([rate_of(4, 0.05), rate_of(4, 0.1)])
    assert "--nodelist=node1,node3,node2,node4" in launch_lines(report)[0]
    assert "# Or without Slurm" in report.brief()


@pytest.mark.parametrize(("has_ended", "ranks"), [(False, 3), (True, 4)])
def test_rows_are_compared_with_the_faults_at_the_end(report_on, has_ended, ranks):
    healthy = marked_runs("sgp", [4 * RANK_RATE] * 3)
    slowed = marked_runs('{kind="odsgd-colocated", warmup=0}', [2 * RANK_RATE] * 3)
    during = frozenset(run.trial.id for run in slowed)
    diagnosis = with_slow_ranks(1, 1, 2, 1, trials=during, has_ended=has_ended)
    ranked = report_on(diagnosis, healthy, slowed).studies[0].main_standing.ranked
    assert [entry.rate for entry in ranked[:2]] == pytest.approx(
        [ranks * RANK_RATE] * 2
    )


def test_one_node_has_the_gradient_time_of_a_healthy_rank(report_on):
    computed = []
    for run in marked_runs("allreduce", [2 * RANK_RATE] * 3):
        trial = replace(run.trial, factors={**run.trial.factors, "compute.seconds": 0})
        times = replace(run.times, seconds={"compute": 5.0, "waiting": 3.0})
        computed.append(replace(run, trial=trial, times=times))
    (study,) = report_on(with_slow_ranks(1, 1, 2, 1), computed).studies
    assert study.main_standing.ranked[-1].rate == pytest.approx(RANK_RATE)


@pytest.mark.parametrize("name", ["$(reboot) x", "<b>'x", "=1+1"])
def test_the_name_of_a_host_stays_text(report_on, tmp_path, name):
    diagnosis = with_slow_ranks(9, 1, 1, 1, hosts=(name, *HOSTS[1:]))
    report = report_on(diagnosis, marked_runs("sgp", [4 / 9 * RANK_RATE] * 3))
    assert launch_lines(report)[0][1] == f"--exclude={name}"
    assert "<b>'" not in render_text_files(report, [], tmp_path)["report.html"]

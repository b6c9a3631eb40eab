"""The diagnosis of ordinary studies, and the differences that it must not report."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from dsgd_bench.analysis.diagnosis.findings import Fault
from dsgd_bench.analysis.diagnosis.studies import diagnose_study
from dsgd_bench.analysis.metrics.link_load import link_rate
from dsgd_bench.analysis.metrics.run_environment import GpuSharing, RunEnvironment
from dsgd_bench.report.answer import hardware
from dsgd_bench.report.collect import CollectedTrials
from dsgd_bench.report.export import summary_files
from dsgd_bench.report.html import page
from dsgd_bench.report.report import Report
from dsgd_bench.report.study import StudyReport
from dsgd_bench.spec.benchmark import RATES_KEY
from tests.support.runs.marked_runs import RANK_RATE
from tests.support.runs.uneven_runs import Cluster


def create_runs(seconds=0.1, settings=(), **faults):
    """Return runs of an ordinary study, whose healthy gradients take `seconds`."""
    runs = []
    for run in Cluster(noise=0, **faults).run(probe=False):
        kept = run.trial.factors.items()
        factors = {key: x for key, x in kept if not key.startswith("benchmark.")}
        factors |= {"compute.mode": "measured", **dict(settings)}
        scale = seconds * RANK_RATE / factors["problem.batch"]
        means = tuple(scale * x for x in run.times.sample_seconds)
        times = replace(run.times, sample_seconds=means, sample_quartiles=means)
        trial = replace(run.trial, factors=factors)
        runs.append(replace(run, trial=trial, times=times))
    return runs


def change(runs, part, **values):
    return [replace(x, **{part: replace(getattr(x, part), **values)}) for x in runs]


def list_findings(runs):
    diagnoses = diagnose_study(runs).values()
    return [(x.fault, x.ranks) for diagnosis in diagnoses for x in diagnosis.findings]


@pytest.mark.parametrize(
    ("fault", "sentence"),
    [
        ({"paces": {2: 1.3}}, "Slow rank: n2 (rank 2) takes 1.30 times as long"),
        ({"links": {1: 0.1}}, "Slow link: the link of n1 carries 1 Gbit/s"),
    ],
)
def test_a_finding_reaches_the_terminal_the_page_and_the_summary(fault, sentence):
    study = StudyReport.of(CollectedTrials(Path("mine"), rows=create_runs(**fault)))
    brief = Report((study,), "").brief(columns=100)
    assert " ".join(brief.split()).count(sentence) == 1
    assert sentence in page.render([study], "", [])
    [record] = json.loads(summary_files.to_json([study], ""))["studies"]
    [finding] = record["diagnoses"][0]["findings"]
    warnings = {warning["kind"]: warning["text"] for warning in record["warnings"]}
    assert sentence in warnings[finding["fault"]]


def test_a_healthy_or_simulated_study_has_no_diagnosis():
    assert diagnose_study(create_runs()) == {}
    runs = [replace(run, fabric="virtual") for run in create_runs(paces={1: 3})]
    assert StudyReport.of(CollectedTrials(Path("mine"), rows=runs)).diagnoses == {}


@pytest.mark.parametrize(
    ("seconds", "pace", "is_found"),
    [(1e-4, 3, False), (3e-3, 1.3, False), (3e-3, 2, True)],
)
def test_short_gradients_must_differ_more(seconds, pace, is_found):
    assert bool(list_findings(create_runs(seconds, paces={1: pace}))) == is_found


@pytest.mark.parametrize(("pace", "is_found"), [(1.3, False), (2, True)])
def test_a_rank_may_be_somewhat_slower_after_an_injected_sleep(pace, is_found):
    runs = create_runs(paces={0: pace})
    runs = change(runs, "times", injected_seconds=(0.1, 0.0, 0.0, 0.0))
    assert bool(list_findings(runs)) == is_found


@pytest.mark.parametrize(
    ("mode", "seconds", "is_found"),
    [("emulated", 0.2, False), ("emulated", 0.1, True), ("resampled", 0.1, False)],
)
def test_a_sleeping_rank_is_slow_only_beyond_its_emulated_time(mode, seconds, is_found):
    settings = {"compute.mode": mode, "compute.seconds": seconds}
    assert bool(list_findings(create_runs(0.1, settings, paces={1: 2}))) == is_found


def test_emulated_trials_do_not_end_a_fault():
    settings = {"compute.mode": "emulated", "compute.seconds": 0.1}
    runs = create_runs(paces={1: 2})[:3] + create_runs(0.1, settings)[3:]
    [diagnosis] = diagnose_study(runs).values()
    assert [(x.ranks, x.trials) for x in diagnosis.findings] == [((1,), None)]


def test_waiting_for_a_core_is_not_a_fault_but_hides_none():
    runs = create_runs(paces={0: 2, 1: 2, 3: 3})
    shared = RunEnvironment(oversubscribed=True)
    wait = runs[0].times.sample_seconds[2]
    runs = [replace(run, origin=shared) for run in runs]
    runs = change(runs, "times", core_waits=(wait, wait, 0.0, 0.0))
    assert list_findings(runs) == [(Fault.SLOW_RANK, (3,))]


def test_ranks_on_one_gpu_are_not_slow():
    gpus = [GpuSharing(ranks, mps=False) for ranks in (2, 2, 1, 1)]
    runs = create_runs(paces={0: 2, 1: 2})
    assert not list_findings(
        [replace(x, origin=RunEnvironment(gpus=gpus)) for x in runs]
    )


def test_rates_of_other_messages_or_mpi_settings_are_not_compared():
    runs = create_runs(links=dict.fromkeys(range(4), 0.1), during=range(8, 12))
    assert list_findings(runs)
    usual, slow = runs[:8], runs[8:]
    assert not list_findings(usual + change(slow, "traffic", model_bytes=1000))
    factors = {**slow[0].trial.factors, "env.UCX_TLS": "tcp"}
    assert not list_findings(usual + change(slow, "trial", factors=factors))


def test_microseconds_of_skew_are_not_a_slow_link():
    runs = change(create_runs(links={1: 0.5}), "traffic", model_bytes=1000)
    assert list_findings(runs) == [(Fault.SLOW_LINK, (1,))]
    for run in runs:
        rates = run.provenance[RATES_KEY]
        run.provenance[RATES_KEY] = [(sender, 10 * rate) for sender, rate in rates]
    assert not list_findings(runs)


def declare(runs, rate, **hosts):
    links = {"rate": rate, "hosts": hosts}
    return [replace(x, provenance={**x.provenance, "links": links}) for x in runs]


@pytest.mark.parametrize("nodes", [2, 3])
@pytest.mark.parametrize(("declared", "is_finding"), [(19e9, False), (21e9, True)])
def test_a_link_under_half_of_its_declared_rate_is_a_finding(
    nodes, declared, is_finding
):
    runs = declare(create_runs(settings={"protocol": 2}, nodes=nodes), declared)
    assert list_findings(runs) == [(Fault.BELOW_DECLARED, ())] * is_finding
    study = StudyReport.of(CollectedTrials(Path("mine"), rows=runs))
    rate = f"{declared / 1e9:g} Gbit/s"
    sentence = f"10 Gbit/s instead of the declared {rate}"
    assert any(sentence in text for text in study.findings) == is_finding
    assert hardware.describe(study.configs, study.configs).endswith(
        f"links of a measured 10 Gbit/s per node (declared: {rate})."
    )
    assert link_rate(runs[0]) == pytest.approx(10e9)


def test_a_host_is_held_to_its_own_declared_rate():
    runs = create_runs(nodes=2, links={1: 0.1})
    assert list_findings(declare(runs, 10e9)) == [(Fault.BELOW_DECLARED, ())]
    assert not list_findings(declare(runs, 10e9, n1=1e9))

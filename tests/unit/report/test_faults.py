"""The findings of an uneven cluster in the answer, its files, and a comparison."""

import json
import re
from dataclasses import replace

import pytest

from dsgd_bench.analysis.diagnosis.detection import diagnose
from dsgd_bench.analysis.metrics.disturbance import Disturbance
from dsgd_bench.analysis.metrics.run_environment import GpuSharing, RunEnvironment
from dsgd_bench.analysis.metrics.run_record import TimingMetrics
from dsgd_bench.host.placement import LocalPlacement, combine_placements
from dsgd_bench.report.export import records, summary_files
from dsgd_bench.report.figures import hosts
from dsgd_bench.report.html import page
from dsgd_bench.tools.bundles.publishing import PublishingPolicy
from dsgd_bench.tools.history import measurement_columns
from dsgd_bench.tools.history.regression_report import list_faults
from tests.support.runs.marked_runs import report_of
from tests.support.runs.uneven_runs import Cluster

SENTENCES = [
    ({"paces": {2: 2}}, "Slow rank: n2 (rank 2) takes 2.00 times as long"),
    ({"paces": {0: 2, 1: 3, 2: 2}}, "n[0-2] (ranks 0-2) take up to 3.00 times"),
    ({"links": {1: 0.1}}, "the link of n1 carries 1 Gbit/s instead of 10 Gbit/s."),
    ({"links": {1: 0.1}, "during": range(7, 12)}, "Gbit/s, in the last 5 trials."),
    ({"senders": {1: 0.1}, "during": range(4, 9)}, "the link from n1 to n2 carries"),
    ({"per_node": 2, "nics": {5: 0.1}}, "the link of n2 (only rank 5) carries"),
    ({"per_node": 2, "links": {2: 0.1}}, "the link of n2 carries"),
    ({"far": (3,)}, "High latency: a round trip to n3 takes 20.0 ms"),
    ({"racks": (0, 1, 0, 1)}, "n[0,2] and n[1,3] are connected by 5 Gbit/s, so"),
]


def read_answer(report):
    return " ".join(report.brief(columns=100).split())


@pytest.mark.parametrize(("fault", "sentence"), SENTENCES)
def test_a_finding_reaches_the_answer_the_summary_and_compare(fault, sentence):
    runs = Cluster(noise=0, **fault).run()
    report = report_of(runs)
    assert read_answer(report).count(sentence) == 1
    assert "Health: uneven" in read_answer(report)
    [study] = json.loads(summary_files.to_json(report.studies, ""))["studies"]
    [finding] = study["diagnoses"][0]["findings"]
    warnings = {warning["kind"]: warning["text"] for warning in study["warnings"]}
    assert sentence in warnings[finding["fault"]]
    assert list_faults(runs) == [warnings[finding["fault"]]]


def test_a_fault_of_a_smaller_job_is_named_once_and_spoils_the_health():
    runs = [Cluster(nodes, paces={1: 2}).run(3) for nodes in (2, 3)]
    health, sentence = report_of(*runs, Cluster(4).run(3)).studies[0].findings
    assert health.startswith("Health: uneven")
    assert sentence.startswith("Slow rank on 3 nodes: n1")


def test_the_answer_says_that_the_probe_has_failed():
    answer = read_answer(report_of(Cluster().run(probe={"failure": "timed out"})))
    assert "The network probe timed out, so uplinks and latency were not" in answer


def test_an_archive_keeps_what_the_diagnosis_needs():
    runs = Cluster(paces={1: 2}, racks=(0, 1, 0, 1)).run()
    restored = []
    for run in runs:
        record = measurement_columns.to_columns(run, PublishingPolicy(names=True))
        bare = replace(run, provenance={}, times=TimingMetrics(run.times.per_epoch))
        restored.append(measurement_columns.with_columns(bare, record))
    assert diagnose(restored) == diagnose(runs)


@pytest.mark.slow
def test_many_findings_fit_a_sentence_and_a_figure():
    paces = {rank: 2 + rank / 512 for rank in range(0, 512, 5)}
    [study] = report_of(Cluster(512, paces=paces, noise=0).run(3)).studies
    assert len(study.findings[1]) < 200
    speeds = hosts.list_speeds(study)
    labels = [x.get_text() for x in hosts.plot_hosts(speeds).axes[0].get_yticklabels()]
    assert (labels[:2], labels[12], len(labels)) == (["n510", "n505"], "next 91", 16)
    assert len(hosts.list_hosts(speeds)) == 512


@pytest.mark.slow
def test_the_name_of_a_host_stays_text():
    report = report_of(Cluster(paces={1: 2}, name="=<img>\x1b{}").run(3))
    assert "\x1b" not in read_answer(report)
    html = page.render_summary(report.studies)
    assert "&lt;img" in html
    assert "<img>" not in html
    table = records.records_to_csv(hosts.list_hosts(hosts.list_speeds(*report.studies)))
    assert not any(line.lstrip('"').startswith("=") for line in table.splitlines())


def test_warnings_about_cores_and_gpus_name_their_hosts():
    places = [
        LocalPlacement(host=f"n{rank // 2}", cpus=core, cores=core, threads=1, gpu="")
        for rank, core in enumerate("010001")
    ]
    origin = RunEnvironment(
        oversubscribed=True,
        placement=combine_placements(places),
        gpus=[GpuSharing(ranks, mps=False) for ranks in (1, 1, 1, 1, 2, 2)],
    )
    [run] = Cluster(3, 2).run(1)
    times = replace(
        run.times,
        disturbance=Disturbance(0.5, 0.5, "others", workers=(1,)),
        sharing_cost=2.0,
    )
    [study] = report_of([replace(run, origin=origin, times=times)]).studies
    named = {x.kind: re.findall(r"\bn[\d[]", x.text) for x in study.warnings}
    kinds = "disturbed", "oversubscribed", "shared-gpus"
    assert [named[kind] for kind in kinds] == [["n0"], ["n1"], ["n2"]]

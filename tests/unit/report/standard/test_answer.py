"""The answer of the standard benchmark, on simulated runs."""

from dataclasses import replace

import pytest

import dsgd_bench as db
from dsgd_bench.cli import dispatch
from dsgd_bench.report import read_report
from dsgd_bench.report.report import render_text_files
from dsgd_bench.report.standard import grid, outliers
from dsgd_bench.report.standard.factors import UsefulThroughput
from dsgd_bench.report.standard.table import name_first_to_target
from dsgd_bench.report.tables.numbers import MISSING
from dsgd_bench.report.warnings import ReportWarning
from dsgd_bench.spec.benchmark import RATES_KEY
from tests.support.standard_runs import simulate_standard

pytestmark = pytest.mark.slow

RANK_THROUGHPUT = 32 / 0.0872


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    results = tmp_path_factory.mktemp("results")
    changes = "study.nodes=1,4,32", "study.repeats=1"
    return simulate_standard(results, *changes)


@pytest.fixture(scope="module")
def report(folder):
    return read_report(folder)


def test_the_answer_fits_one_screen(report):
    lines = report.brief(columns=100).split("\n")
    assert len(lines) <= 38  # a run adds the path of the page and the result line
    assert max(map(len, lines)) <= 100
    assert lines[0].startswith("Standard benchmark 1, size medium: ResNet-50 (102 MB)")
    text = " ".join(" ".join(lines).split())
    assert "gradients emulated at 87.2 ms (NVIDIA's figure" in text
    assert "Not comparable" not in text


def test_the_short_answer_leaves_a_warnings_advice_to_the_full_report(report):
    warning = ReportWarning("progress", "RMA took 1.5 s. Give each rank two cores.")
    warned = replace(report, studies=(replace(report.studies[0], warnings=(warning,)),))
    assert "! RMA took 1.5 s.\n" in warned.brief()
    assert warning.text in warned.terminal()


def test_every_trial_of_the_definition_has_a_named_row(report):
    found = report.studies[0].grid
    assert found.algorithms == ["allreduce", "adpsgd", "dasgd", "sgp", "odsgd"]
    assert found.conditions == ["undisturbed", "slow rank", "heavy tail"]
    assert found.sizes == [(1, 1), (4, 4), (32, 32)]


def test_throughput_and_efficiency_equal_their_closed_forms(report):
    found, size = report.studies[0].grid, grid.JobSize(4, 4)
    assert found.rank_throughput == pytest.approx(RANK_THROUGHPUT)
    rivals = found.rivals("slow rank", size)
    never_waiting = (3 + 1 / 3) * RANK_THROUGHPUT
    assert grid.throughput(rivals["dasgd"]) == pytest.approx(never_waiting, rel=0.01)
    assert rivals["allreduce"].first.trial.algorithm == "allreduce-balanced"
    assert "1468 100%" in report.brief()


def test_programs_can_read_the_throughput(report, folder):
    name = "FOM samples_per_second[dasgd,ranks=4,slowdown=none,"
    (line,) = (x for x in report.status().fom_lines() if x.startswith(name))
    assert float(line.split()[2]) == pytest.approx(4 * RANK_THROUGHPUT, rel=0.01)
    results = db.load(folder)
    for table in (results.points, results.trials):
        on_one_node = table["samples_per_second"][table["nodes"] == 1]
        assert max(on_one_node) == pytest.approx(RANK_THROUGHPUT, rel=0.01)


def test_an_algorithm_with_too_much_traffic_gets_its_reason(report, folder, capsys):
    text = " ".join(report.brief().split())
    assert "Omitted for traffic: dasgd on 32 nodes needs" in text
    assert "odsgd on 32 nodes needs 2.62 s per round (limit 2 s)" in text
    assert "FOM trials_omitted 6 count" in report.status().fom_lines()
    assert not report.status().crashed
    assert dispatch.main(["status", str(folder)]) == 0
    assert "omitted" in capsys.readouterr().out


def test_a_figure_that_lost_repeats_to_an_omission_says_so(report):
    (study,) = report.studies
    trials = db.read_study("standard", ["study.ranks=4", "algorithm.kind=sgp"]).trials
    thinned = replace(study, omitted=(*study.omitted, (trials[0], "traffic: 2.1 s")))
    (added,) = set(thinned.caveats) ^ set(study.caveats)
    assert added.startswith("Some figures of sgp on 4 nodes rest on fewer repeats")


def test_the_page_and_the_markdown_open_with_the_answer(report, tmp_path):

    texts = render_text_files(report, [], tmp_path)
    for name in ("report.md", "report.html"):
        assert "sample factor" in texts[name].partition("Warnings")[0]


def test_sizes_in_one_folder_get_separate_answers(tmp_path):
    for change in ("study.seed=0", "benchmark.size=large", "problem.batch=8"):
        changes = change, "algorithm.kind=sgp"
        folder = simulate_standard(tmp_path, *changes, profile="infiniband-100")
    report = read_report(folder)
    assert len({study.name for study in report.studies}) == 3
    assert report.brief().count("Not comparable with other results") == 1


@pytest.mark.parametrize(
    ("rival", "named"),
    [
        (UsefulThroughput(150, 120, 180), "sgp"),
        (UsefulThroughput(150, 90, 180), "sgp (tie)"),
        (UsefulThroughput(70, 50, 90), "allreduce"),
        (UsefulThroughput(None, 0, 150), "allreduce?"),
        (UsefulThroughput(None, 0, 90), "allreduce"),
    ],
)
def test_the_first_to_target_is_named_no_further_than_the_evidence(rival, named):
    useful = {"allreduce": UsefulThroughput(100, 100, 100), "sgp": rival}
    assert name_first_to_target(useful) == named


@pytest.mark.parametrize(
    ("rates", "named"),
    [
        ([9, 10, 10, 11], ""),
        ([10, 10, 1, 1], "the link of c carries 1 Gbit/s"),
        ([10, 1, 10, 10], "a to b carries 1 Gbit/s"),
    ],
)
def test_a_slow_link_is_named(report, rates, named):
    ring = [[(rank - 1) % 4, 1e9 * rate] for rank, rate in enumerate(rates)]
    provenance = {"hosts": list("abcd"), RATES_KEY: ring}
    run = replace(report.studies[0].rows[0], provenance=provenance)
    sentence = outliers.describe_slow_links([run])
    assert named in sentence if named else not sentence


def test_injected_stragglers_are_not_named(report):
    study = report.studies[0]
    runs = outliers.runs_of(study.rows, grid.JobSize(4, 4))
    assert not outliers.describe_slow_ranks(runs, study.traces)


def test_a_rank_with_long_gradients_is_named(report, monkeypatch):
    study, open_trace = report.studies[0], outliers.open_trace

    def with_slow_rank(path):
        trace = open_trace(path)
        trace["compute"][2] *= 2
        return trace

    monkeypatch.setattr(outliers, "open_trace", with_slow_rank)
    runs = outliers.runs_of(study.rows, grid.JobSize(4, 4))
    assert "rank 2 takes 2.00 times" in outliers.describe_slow_ranks(runs, study.traces)


def test_the_full_report_says_why_each_algorithm_lost(report, tmp_path):
    (section,) = report.studies[0].cause_tables
    causes = {row[:3]: row[-1] for row in section.table.cells}
    assert "waited" in causes["4 nodes", "slow rank", "sgp"]
    assert ("4 nodes", "slow rank", "dasgd") not in causes  # the leader
    texts = (
        report.terminal(),
        *map(render_text_files(report, [], tmp_path).get, ("report.md", "report.html")),
    )
    assert all(section.title in text for text in texts)


def test_no_leader_is_named_while_a_rival_is_outstanding(report):
    study = report.studies[0]
    waiting = [c for c in study.configs if (c.algorithm, c.group.nodes) != ("dasgd", 4)]
    early = replace(study, configs=tuple(waiting), missing=("0" * 12,))
    table = early.answer_tables[0].table
    leaders = list(zip(table.columns, table.cells[0], strict=True))
    assert {cell for column, cell in leaders if column.name == "4 nodes"} == {MISSING}
    assert early.grid.leader("undisturbed", grid.JobSize(32, 32))
    assert replace(early, missing=()).grid.leader("undisturbed", grid.JobSize(4, 4))


def test_balancing_that_had_no_time_to_act_is_pointed_out(tmp_path):
    for seconds, is_short in ((0.5, True), (4, False)):
        changes = "algorithm.kind=allreduce-balanced", f"study.budget.seconds={seconds}"
        folder = simulate_standard(tmp_path / str(seconds), *changes)
        assert ("underrated" in read_report(folder).brief()) == is_short

"""The answer of version 2 in the terminal, the page and the files for programs."""

import csv
import html
import io
import json
import re
from dataclasses import replace

import pytest

import dsgd_bench as db
from dsgd_bench.analysis.aggregation import trial_info
from dsgd_bench.analysis.hours.targets import TARGETS
from dsgd_bench.config.benchmark_forms import FIRST_VERSION_FORMS, FORMS
from dsgd_bench.report.figures import hours as figure
from dsgd_bench.report.report import render_text_files
from dsgd_bench.report.standard import rows
from dsgd_bench.report.standard.table import format_amount
from dsgd_bench.report.warnings import ReportWarning
from tests.support.marked_runs import (
    BATCH,
    RANK_RATE,
    make_trials,
    marked_runs,
    report_of,
    typical_runs,
)
from tests.support.standard_runs import simulate_standard

TARGET = TARGETS["medium"]


def words(text):
    return " ".join(text.split())


@pytest.fixture(scope="module")
def report():
    """Balancing is fast enough here that no derived form, which has no runs, wins."""
    return report_of(typical_runs([4, 64]))


@pytest.fixture(scope="module")
def files(report, tmp_path_factory):
    return render_text_files(report, [], tmp_path_factory.mktemp("report"))


@pytest.mark.slow
def test_a_crowded_answer_still_says_that_it_is_incomplete():
    missing = {"0123456789ab": "dasgd on 64 ranks, repeat 2"}
    (study,) = (report := report_of(typical_runs([4, 16]), missing=missing)).studies
    warnings = *[ReportWarning("progress", "A long warning " * 9)] * 9, *study.warnings
    report = replace(report, studies=(replace(study, warnings=warnings),))
    assert "! The study is incomplete" in report.brief(columns=100)


@pytest.mark.parametrize(
    "sizes", [[4], [4, 16, 64, 256, 1024], [2**power for power in range(11)]]
)
def test_the_answer_fits_one_screen_with_every_interval(sizes):
    (study,) = (report := report_of(typical_runs(sizes, 1, fabric="virtual"))).studies
    warnings = [ReportWarning("progress", "A long warning " * 9)] * 9
    report = replace(report, studies=(replace(study, warnings=tuple(warnings)),))
    lines = report.brief(columns=100).split("\n")
    assert len(lines) <= 38  # a run adds the path of the page and the result line
    assert max(map(len, lines)) <= 100
    assert re.search(r"\d more warnings; see --verbose", lines[-2] or lines[-3])
    row = next(x for x in lines if x.split()[:1] == ["dasgd"] and "\N{EN DASH}" in x)
    printed = re.findall(r"([\d.]+)\N{EN DASH}([\d.]+)", row)[-1]
    (cost,) = (
        entry.cost
        for entry in study.standings["undisturbed", (sizes[-1], sizes[-1])].ranked
        if entry.row == "dasgd"
    )
    assert [*map(float, printed)] == pytest.approx(cost[1:], rel=0.05)


def test_the_opening_gives_the_leader_the_margin_and_the_cause():
    options = {"condition": "slow rank"}
    report = report_of(
        marked_runs("allreduce", [2 * RANK_RATE] * 3, **options),
        marked_runs("adpsgd", [3 * RANK_RATE] * 3, **options),
    )
    hours = (TARGET.least_samples * (1 + 4 * BATCH / TARGET.critical_batch)) / (
        3 * RANK_RATE * 3600
    )
    assert words(report.brief()).startswith(
        "On 4 nodes, with the slow rank, use adpsgd (inline): it is predicted to train"
        f" ResNet-50 in {hours:.1f} hours, 1.50 times as fast as allreduce, which"
        " waited 50 % of the time"
    )


def test_the_opening_says_where_another_algorithm_is_better():
    report = report_of(
        *(marked_runs("allreduce", [250 * n] * 3, nodes=n) for n in (2, 4, 8, 16)),
        *(marked_runs("sgp", [1400] * 3, nodes=n) for n in (2, 4, 8, 16)),
    )
    lead = report.studies[0].overview.lead
    assert lead.startswith("On 16 nodes, use allreduce (bucketed):")
    assert "Use sgp on 2 and 4 nodes (up to 2.80 times as fast as allreduce" in lead


def test_a_smaller_critical_batch_that_changes_the_advice_is_pointed_out():
    def notes(rate):
        stale = marked_runs("dasgd", [rate] * 3, unseen=300.0)
        (study,) = report_of(marked_runs("allreduce", [1000] * 3), stale).studies
        return study.verdicts[0].record(), " ".join(study.overview.grids[0].notes)

    record, text = notes(100_000)
    assert "The advice holds with a critical batch" in text
    record, text = notes(1050 * record["ranking"][0]["sample_factor"])
    assert record["row"] == "dasgd"
    assert re.search(r"of 15,667 instead of 47,000, use allreduce", text)


def test_efficiency_counts_ranks_and_the_cost_of_their_batch():
    runs = marked_runs("allreduce", [16 * RANK_RATE] * 3, nodes=2, per_node=8)
    (study,) = report_of(runs).studies
    share = BATCH / TARGET.critical_batch
    efficiency = study.describe_config(study.configs[0])["efficiency"]
    assert efficiency == pytest.approx((1 + share) / (1 + 16 * share))


def test_the_table_says_where_one_node_leads():
    runs = (marked_runs("allreduce", [100 * n] * 3, nodes=n) for n in (2, 8))
    text = words(report_of(*runs).brief())
    assert "derived from the gradient time; * it leads or ties on 2 nodes" in text
    assert "Use only one node on 2 nodes (1.8" in text


def test_one_damaged_repeat_of_any_form_raises_the_alarm():
    statuses = ["valid", "damaged", "valid"]
    damaged = marked_runs('{kind="allreduce"}', [900] * 3, statuses=statuses)
    report = report_of(
        marked_runs("allreduce", [1000] * 3), damaged, marked_runs("sgp", [800] * 3)
    )
    text = words(report.brief())
    assert text.startswith("This machine damaged data")
    assert "allreduce (blocking) DAMAGED" in text
    assert re.search("Health: FAULTY; .*: the trial was damaged", text)
    assert report.studies[0].verdicts[0].certainty == "inconclusive"


def test_every_file_has_the_verdict_and_the_figures_of_the_table(report, files):
    (study,) = json.loads(files["summary.json"])["studies"]
    points = list(csv.DictReader(io.StringIO(files["summary.csv"])))
    table, fom = report.studies[0].overview.grids[0], list(report.status().fom_lines())
    assert len(study["winners"]) == 6
    for each in study["winners"]:
        (block,) = (x for x in table.blocks if x.heading == each["condition"])
        cells = {x.label.split()[0]: x.cells[each["nodes"] > 4] for x in block.rows}
        leaders = {each["row"], *each["tied_rows"]}
        assert {row for row, cell in cells.items() if cell.is_marked} == leaders
        place = each["condition"], str(each["nodes"])
        own = [x for x in points if (x["condition"], x["nodes"]) == place]
        assert {x["row"] for x in own if x["standing"] != "behind"} == leaders
        (winner,) = (x for x in own if x["standing"] == "winner")
        hours = float(winner["hours_to_target [h]"])
        assert winner["algorithm"] == each["winner"]
        assert each["seconds"] == pytest.approx(3600 * hours)
        assert cells[each["row"]].parts[0] == format_amount(hours)
        where = f"nodes={place[1]},ranks={place[1]},condition={place[0]}"
        assert (
            f"FOM winner[{each['row']},{where.replace(' ', '_')}] {hours:.6g} h" in fom
        )
    assert sum(line.startswith("FOM hours_to_target[") for line in fom) == 96


def test_the_page_has_the_words_of_the_terminal_and_real_structure(report, files):
    page, overview = files["report.html"], report.studies[0].overview
    text = words(html.unescape(page))
    for part in (overview.lead, *overview.grids[0].notes, *overview.sentences):
        assert part in text
    assert '<th scope="rowgroup">heavy tail</th>' in page
    assert '<th scope="row">sgp (inline)</th>' in page
    assert re.search(r'<th scope="colgroup"[^>]*>64 nodes</th>', page)


def test_the_report_for_people_has_one_vocabulary(report, files):
    page = re.sub(r"<pre>.*?</pre>", "", files["report.html"], flags=re.DOTALL)
    for text in (page, files["report.md"], report.terminal()):
        assert not re.findall(
            "with tail 3|on rank 0|buckets 8|warmup 0|vs. allreduce", text
        )
    assert "2x with tail 3 on all ranks" in files["summary.csv"]


def test_the_page_names_the_nodes_once_and_heads_no_empty_column(tmp_path):
    exact = marked_runs("allreduce", [RANK_RATE] * 3, nodes=2)
    report = report_of([*exact, *typical_runs([4])])
    page = render_text_files(report, [], tmp_path)["report.html"]
    assert page.count(">range</th>") == 1  # all-reduce alone has no range
    assert "nodes" not in [column.name for column in report.studies[0].results.columns]


def test_the_figure_draws_the_hours_of_the_table(report):
    (study,) = report.studies
    panels = figure.plot_hours(study).axes
    assert [
        each.get_title("left") or each.get_title() for each in panels
    ] == study.grid.conditions
    (line,) = (each for each in panels[1].lines if each.get_label() == "sgp")
    cells = [study.grid.cells(rows.Situation("slow rank", x)) for x in study.grid.sizes]
    assert list(line.get_ydata()) == [each["sgp"].cost.value for each in cells]


def test_a_figure_that_lost_repeats_says_so():
    trial = make_trials("sgp", "undisturbed", 4, 3, "standard")[2]
    report = report_of(marked_runs("sgp", [900] * 2), omitted=[(trial, "traffic: 3 s")])
    assert "! Some figures of sgp rest on fewer repeats" in report.brief()


@pytest.mark.parametrize(
    ("name", "forms"), [("standard", FORMS), ("standard-1", FIRST_VERSION_FORMS)]
)
def test_every_trial_of_the_definition_has_a_listed_form_and_condition(name, forms):
    trials = db.read_study(name, ["compute.device=cpu", "study.ranks=4"]).trials
    for info in (trial_info(trial, name) for trial in trials):
        assert rows.find_form(info) in forms
        assert rows.find_situation(info, 4).condition in rows.CONDITIONS


@pytest.mark.slow
def test_workers_that_never_communicate_are_invalid(tmp_path):
    changes = "algorithm.kind=sgp,independent", "slowdown.kind=none"
    folder = simulate_standard(
        tmp_path, *changes, profile="infiniband-100", name="standard"
    )
    results = db.load(folder)
    assert [verdict.record()["row"] for verdict in results.verdicts] == ["sgp"]
    assert "! Invalid: independent; " in results.report.brief()


def test_the_answer_says_how_to_run_the_form_that_it_recommends():
    shared = marked_runs("adpsgd-shared", [2000] * 3, spread=1.0)
    (study,) = report_of(marked_runs("allreduce", [1000] * 3), shared).studies
    notes = " ".join(study.overview.grids[0].notes)
    assert "our extension, runs as adpsgd-shared." in notes


@pytest.mark.parametrize(("fabric", "blamed"), [("mpi", True), ("virtual", False)])
def test_only_damage_on_real_ranks_is_blamed_on_the_machine(fabric, blamed):
    runs = marked_runs("sgp", [1000], statuses=["damaged"], fabric=fabric)
    (study,) = report_of(runs).studies
    assert study.lead.startswith("This machine" if blamed else "An algorithm")

"""The grid of a sweep's winners, the costs of its slowdowns, and predicted times."""

from dataclasses import replace

import pytest

from dsgd_bench.analysis.aggregation import group_runs
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.report.answer.answer import build_overview
from dsgd_bench.report.answer.answer_text import format_answer
from dsgd_bench.report.answer.costs import ARROW
from dsgd_bench.report.answer.grid import list_columns
from dsgd_bench.report.answer.verdict import decide
from dsgd_bench.report.tables.numbers import TIMES
from dsgd_bench.spec.cell import CellSpec
from tests.support.runs.report_verdicts import make_runs

SLOW_NODE = f"one node 2{TIMES} slower"


def make_row(kind, nodes, seconds, *, is_slow=False, waiting=0.0, **changes):
    """Return six runs of a sweep on nodes of four ranks, with a model's size."""
    spans = {"compute": 1 - waiting, "waiting": waiting}
    runs = make_runs(kind, *[seconds] * 6, factor=2.0 if is_slow else 1.0, spans=spans)
    factors = runs[0].trial.factors | {"ranks": 4 * nodes, "protocol": 3}
    factors |= {"compute.parameters": 10**8, "compute.seconds": 0.05}
    changes |= {"ranks": 4 * nodes, "nodes": nodes}
    if is_slow and nodes > 1:
        factors["slowdown.ranks"] = changes["slow"] = 0, 1, 2, 3
        changes["slowdown"] = "2x on ranks 0-3"
    cell = CellSpec(row=kind, is_plain_ddp=kind == "allreduce")
    changes |= {"factors": factors, "cell": cell}
    return [replace(run, trial=replace(run.trial, **changes)) for run in runs]


def answer(*rows):
    configs = compare_configs(group_runs([run for row in rows for run in row]))
    return build_overview(configs, list_columns(decide(configs, (), ())), ())


@pytest.fixture(scope="module")
def overview():
    return answer(
        make_row("allreduce", 1, 20.0),
        make_row("sgp", 1, 25.0),
        make_row("allreduce", 1, 40.0, is_slow=True),
        make_row("sgp", 1, 32.0, is_slow=True),
        make_row("allreduce", 2, 16.0, waiting=0.375),
        make_row("sgp", 2, 12.0),
        make_row("allreduce", 2, 24.0, is_slow=True),
        make_row("sgp", 2, 20.0, is_slow=True),
    )


def test_the_grid_has_a_winner_at_every_size_and_condition(overview):
    table = overview.winners.table
    assert [x.name for x in table.columns] == ["nodes", "no slowdown", SLOW_NODE]
    assert table.cells == (
        ("1", f"all-reduce 1.25{TIMES}", f"SGP 1.25{TIMES}"),
        ("2", f"SGP 1.33{TIMES}", f"SGP 1.20{TIMES}"),
    )
    assert "On a single node, only one rank is slow." in overview.winners.notes


def test_costs_compare_with_plain_ddp_without_their_cause(overview):
    table = overview.costs.table
    assert [x.name for x in table.columns] == ["nodes", "communication", SLOW_NODE]
    assert table.cells == (
        ("1", f"+0 % {ARROW} +0 %", f"+100 % {ARROW} +60 %"),
        ("2", f"+60 % {ARROW} +20 %", f"+50 % {ARROW} +25 %"),
    )
    assert "the network limits plain DDP" in overview.costs.notes[1]


def test_the_answer_opens_with_the_grid_and_names_the_hardware(overview):
    text = "\n".join(format_answer(overview, 80))
    titles = overview.winners.title, overview.costs.title, "Seconds to reach"
    assert sorted(titles, key=text.index) == list(titles)
    assert overview.lead.startswith(
        "Without a slowdown, use all-reduce on 1 node, and SGP on 2 nodes. On 2 nodes: "
    )
    assert overview.setup[0].text.startswith("The ranks use CPUs, and communicate over")


def test_a_miss_shows_its_predicted_time():
    overview = answer(
        make_row("allreduce", 2, 16.0),
        make_row("dasgd", 2, None, needed_epochs=263.0),  # of one second each
    )
    assert overview.answer_tables[1].cells[0][-1] == "missed (~260)"
    assert "~ marks a predicted time" in overview.footnote

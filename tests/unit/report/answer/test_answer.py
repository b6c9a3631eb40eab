"""The answer in plain words, on runs with given times."""

from dataclasses import replace

import pytest

from dsgd_bench.analysis.aggregation import group_runs
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.report.answer.answer import add_answer
from dsgd_bench.report.answer.answer_text import format_answer
from dsgd_bench.report.answer.overview import Overview
from dsgd_bench.report.warnings.tuning import check_unscaled_rate
from tests.support.runs.report_verdicts import make_runs


def summarize(*groups):
    return compare_configs(group_runs([run for group in groups for run in group]))


def answer(*groups):
    return add_answer(Overview(), summarize(*groups), ())


def note(overview, label):
    return "".join(text for name, text, _ in overview.notes if name == label)


def on_nodes(nodes, runs, **settings):
    factors = {**runs[0].trial.factors, "ranks": nodes, **settings}
    changes = {"ranks": nodes, "nodes": nodes, "factors": factors}
    return [replace(run, trial=replace(run.trial, **changes)) for run in runs]


@pytest.fixture
def sweep():
    waiting = {"compute": 0.25, "waiting": 0.75}
    return answer(
        on_nodes(2, make_runs("allreduce", 10.5)),
        on_nodes(2, make_runs("dasgd", 12.0)),
        on_nodes(8, make_runs("allreduce", 3.5)),
        on_nodes(8, make_runs("dasgd", 4.2, epochs=1.2)),
        on_nodes(8, make_runs("allreduce", 35.0, factor=10.0, spans=waiting)),
        on_nodes(8, make_runs("allreduce-bucketed", 10.0, factor=10.0)),
        on_nodes(8, make_runs("dasgd", 5.0, factor=10.0)),
    )


def test_the_first_sentence_compares_with_the_best_all_reduce(sweep):
    assert sweep.lead == (
        "On 8 nodes with one rank 10 times slower, DASGD is fastest, 2.00 times as"
        " fast as the best all-reduce; with one run each, this is not certain. With no"
        " slowdown, all-reduce is fastest, 1.20 times as fast as DASGD."
    )


def test_one_table_has_all_sizes_and_conditions(sweep):
    (table,) = sweep.answer_tables
    assert [(column.unit, column.name) for column in table.columns] == [
        ("seconds to target", "nodes"),
        ("no slowdown", "2"),
        ("no slowdown", "8"),
        ("one rank 10 times slower", "8"),
    ]
    assert table.cells == (
        ("all-reduce", "10.5*", "3.50*", "35.0"),
        ("bucketed all-reduce", "\N{EN DASH}", "\N{EN DASH}", "10.0"),
        ("DASGD", "12.0", "4.20", "5.00*"),
    )


def test_the_notes_give_causes_scaling_and_the_time_without_the_straggler(sweep):
    assert "all-reduce waited 75 % of the time for rank 0" in note(sweep, "Why")
    assert "DASGD needed 1.20 times as many samples" in note(sweep, "")
    assert "all-reduce is 3.00 times as fast as on 2" in note(sweep, "Scaling")
    assert "predicted to take 4.00 s" in note(sweep, "Instead")  # 3.5 s * 8 / 7
    assert "study.repeats=6" in note(sweep, "Repeats")


@pytest.mark.parametrize(
    ("runs", "words"), [(3, "not certain"), (12, "statistically significant")]
)
def test_certainty_needs_repeats(runs, words):
    times = [1.0 + run / 100 for run in range(runs)]
    slower = make_runs("allreduce", *(2 * time for time in times))
    assert answer(make_runs("sgp", *times), slower).lead.endswith(f"this is {words}.")


def test_rows_without_a_time_stay_and_say_why():
    outcomes = {
        "allreduce": "missed",
        "sgp": "diverged",
        "dasgd": "crashed",
        "adpsgd": 1.0,
    }
    overview = answer(*(make_runs(*item) for item in outcomes.items()))
    assert dict(overview.answer_tables[0].cells) == {
        "all-reduce": "missed",
        "AD-PSGD": "1.00*",
        "SGP": "diverged",
        "DASGD": "failed",
    }
    assert "the best all-reduce misses the target" in overview.lead
    assert "measure.target.loss=0.6" in note(overview, "Missed")


def test_no_winner_is_named_if_all_miss():
    overview = answer(make_runs("allreduce", "missed"), make_runs("sgp", "missed"))
    assert overview.lead.startswith("On 4 ranks, no algorithm reaches the target")


@pytest.mark.parametrize("width", [40, 80, 200])
def test_many_columns_and_long_names_fit_and_lose_no_time(width):
    cells = [(nodes, factor) for nodes in range(2, 16) for factor in (1.0, 3.0)]
    overview = answer(
        *(on_nodes(n, make_runs("sgp", 100 * f + n, factor=f)) for n, f in cells)
    )
    (table,) = overview.answer_tables
    name = "SGP (" + "a long setting, " * 6 + "end)"
    table = replace(table, cells=((name, *table.cells[0][1:]),))
    text = "\n".join(format_answer(replace(overview, answer_tables=(table,)), width))
    assert max(map(len, text.splitlines())) <= min(width, 80)
    assert name in " ".join(text.split())
    assert all(text.count(f"{100 * f + n:.0f}*") == 1 for n, f in cells)


@pytest.mark.parametrize(
    ("time", "settings", "is_flat"),
    [
        (3.9, {}, True),
        ("missed", {}, True),
        (1.2, {}, False),
        ("diverged", {}, False),
        (3.9, {"optimizer.lr": 7.0}, False),
        (3.9, {"optimizer.reference_batch": 64}, False),
        (3.9, {"problem.batch": 8}, False),  # the global batch is the same
    ],
)
def test_a_flat_sweep_at_one_rate_names_the_reference_batch(time, settings, is_flat):
    batch = {"problem.batch": 32}
    steps = 100 * time if isinstance(time, float) else None
    configs = summarize(
        on_nodes(2, make_runs("allreduce", 4.0, steps=400), **batch),
        on_nodes(8, make_runs("allreduce", time, steps=steps), **batch | settings),
    )
    warning = "".join(check_unscaled_rate(configs))
    assert ("optimizer.reference_batch = 64" in warning) == is_flat


def test_the_sentences_concern_the_settings_that_have_just_run():
    earlier = make_runs("sgp", 1.0, target=0.1) + make_runs(
        "allreduce", "missed", target=0.1
    )
    latest = make_runs("sgp", 2.0) + make_runs("allreduce", 1.0)
    ids = [run.trial.id for run in latest]
    overview = add_answer(Overview(), summarize(earlier, latest), (), ids)
    assert "all-reduce is fastest" in overview.lead
    assert "--results" in note(overview, "Earlier")
    assert not note(overview, "Missed")

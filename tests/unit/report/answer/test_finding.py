"""The opening of the answer, the rivals that it names together, and their causes."""

from dataclasses import replace

import pytest

from dsgd_bench.report.tables.numbers import TIMES
from tests.support.runs.report_verdicts import make_runs, single_verdict, with_seeds
from tests.unit.report.answer.test_answer import answer, result_of


def make_condition(factor, **seconds):
    return [
        with_seeds(make_runs(kind, time, factor=factor))
        for kind, time in seconds.items()
    ]


@pytest.mark.parametrize(("epochs", "close"), [(1.2, ["dasgd"]), (1.23, [])])
def test_the_seeds_decide_which_rivals_are_within_a_tenth(epochs, close):
    lucky = with_seeds(make_runs("dasgd", 0.9), epochs)  # 1.08 or 1.107 on average
    verdict = single_verdict(*make_condition(1.0, sgp=1.0, allreduce=2.0), lucky)
    assert verdict.fastest.algorithm == "dasgd"
    assert verdict.record()["result"]["winner"] == "sgp"
    assert verdict.record()["result"]["close_rivals"] == close
    assert verdict.sentence.startswith("SGP is 2.00 (")
    assert ("DASGD is close to SGP." in verdict.sentence) == bool(close)


@pytest.mark.parametrize(("seconds", "is_close"), [(1.23, True), (1.26, False)])
def test_a_rival_without_seeds_is_judged_by_its_run(seconds, is_close):
    rows = make_condition(1.0, sgp=1.14, allreduce=1.0)
    (run,) = with_seeds(make_runs("dasgd", seconds))
    result = single_verdict(*rows, [replace(run, seed_record=None)]).result
    assert result.basis == "simulated seeds"
    assert bool(result.close_rivals) == is_close


def test_the_finding_names_only_the_tested_rivals():
    overview = answer(
        *make_condition(1.0, allreduce=1.0, sgp=1.3, dasgd=1.35),
        *make_condition(2.0, allreduce=1.3, sgp=1.0, dasgd=1.05),
        *make_condition(3.0, allreduce=1.5, sgp=2.0, dasgd=1.0),
    )
    assert overview.lead == (
        f"With one rank 2{TIMES} slower, SGP is about 1.3 times as fast as all-reduce."
        f" With one rank 3{TIMES} slower, DASGD is about 1.5 times as fast as"
        " all-reduce. All-reduce is fastest with no slowdown."
    )


def test_beside_a_rivals_win_the_finding_counts_the_wins_of_all_reduce():
    wins = [
        *make_condition(2.0, allreduce=1.0, sgp=1.3),
        *make_condition(3.0, allreduce=1.0, sgp=1.3),
    ]
    loss, tie = (make_condition(4.0, allreduce=x, sgp=1.0) for x in (1.5, 1.0))
    assert answer(*wins, *loss).lead.endswith("fastest in 2 of the 3 conditions.")
    assert answer(*wins).lead == "All-reduce is fastest in every condition."
    assert answer(*wins, *tie).lead == "Use all-reduce in every condition."


@pytest.mark.parametrize("has_win", [False, True])
def test_the_finding_counts_every_condition_that_advises_all_reduce(has_win):
    overview = answer(
        *make_condition(1.0, allreduce=1.0, sgp=1.3 if has_win else 1.0),
        *make_condition(2.0, allreduce=1.0, sgp=1.0),
        *make_condition(3.0, allreduce=1.5, sgp=1.0),
    )
    assert overview.lead.endswith("Use all-reduce in 2 of the 3 conditions.")
    forms = [result.settings.partition(",")[0] for result in overview.results]
    assert forms == ["all-reduce", "all-reduce", "SGP"]


@pytest.mark.parametrize(
    ("seconds", "epochs", "cause"),
    [
        (1.1, 1.2, "needs 20 % more samples"),
        (1.2, 1.1, "spent 25 % of the time transferring data"),
    ],
)
def test_a_win_of_all_reduce_has_the_larger_factor_as_its_cause(seconds, epochs, cause):
    rival = make_runs("sgp", seconds, spans={"compute": 3, "transfer": 1})
    overview = answer(with_seeds(rival, epochs), *make_condition(1.0, allreduce=1.0))
    assert result_of(overview) == (
        f"All-reduce is 1.32 (1.17 to 1.49) times as fast as SGP, which {cause}."
    )

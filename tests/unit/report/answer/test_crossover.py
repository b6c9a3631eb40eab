"""The sentence that ends a scan."""

from dataclasses import replace

import pytest

from dsgd_bench.report.tables.numbers import TIMES
from tests.support.runs.report_verdicts import make_runs, with_seeds
from tests.unit.report.answer.test_answer import answer, note, on_nodes


def at_rate(runs, gigabits):
    return on_nodes(4, runs, **{"network.inter_node.bandwidth": gigabits * 1e9})


def with_delays(runs, mean):
    kind = {"slowdown.kind": "heavy-tailed", "slowdown.alpha": 3.0}
    (run,) = on_nodes(4, runs, **kind, **{"slowdown.factor": 1 + 2 * mean})
    trial = replace(run.trial, slowdown=f"delays {mean}", slow_factor=None)
    return [replace(run, trial=trial)]


def with_factor(runs, factor):
    (run,) = runs
    return make_runs(run.trial.algorithm, run.target.seconds, factor=factor)


def on_size(runs, nodes):
    return on_nodes(nodes, runs)


def describe(place, speedups, seeds=with_seeds):
    """Return the sentence, given SGP's speedup at each value."""
    rows = []
    for value, speedup in speedups.items():
        for kind, seconds in ("sgp", 1.0), ("allreduce", speedup):
            (run,) = seeds(place(make_runs(kind, seconds), value))
            rows.append(
                [replace(run, trial=replace(run.trial, config_id=f"{kind}{value}"))]
            )
    text = note(answer(*rows), "Scan").replace(TIMES, "x")
    return text.replace("best all-reduce", "all-reduce").replace("fastest ", "")


@pytest.mark.parametrize(
    ("place", "speedups", "sentence"),
    [
        (
            at_rate,
            {1: 2.0, 5: 1.22, 10: 0.99, 25: 0.8},
            "SGP beats the all-reduce at link rates of 5 Gbit/s (1.22x) and below, but"
            " not at 10 Gbit/s; all-reduce wins at 25 Gbit/s.",
        ),
        (
            with_factor,
            {1.0: 0.95, 2.0: 1.05, 4.0: 1.5, 8.0: 2.0},
            "SGP beats the all-reduce at straggler factors of 4x (1.50x) and above, but"
            " not significantly at 2x.",
        ),
        (
            with_delays,
            {0.2: 0.99, 0.5: 1.3},
            "SGP beats the all-reduce at mean delays of 50 % (1.30x), but not at 20 %.",
        ),
        (
            on_size,
            {2: 0.99, 4: 1.3, 8: 0.99},
            "SGP beats the all-reduce on 4 nodes (1.30x), but not on 2 nodes"
            " or 8 nodes.",
        ),
        (
            at_rate,
            {1: 2.0, 5: 1.5},
            "SGP beats the all-reduce at link rates of 1 Gbit/s (2.00x) and 5 Gbit/s"
            " (1.50x), so any crossover is outside this range.",
        ),
        (
            with_factor,
            {2.0: 0.95, 4.0: 0.8},
            "No rival wins significantly at straggler factors of 2x to 4x; all-reduce"
            " wins at 4x.",
        ),
    ],
)
def test_a_scan_names_the_last_win_and_the_next_value(place, speedups, sentence):
    assert describe(place, speedups) == sentence


def test_single_runs_decide_no_crossover():
    assert describe(at_rate, {1: 2.0, 5: 0.5}, seeds=list) == (
        "No rival wins significantly at link rates of 1 Gbit/s to 5 Gbit/s; a rival is"
        " ahead at 1 Gbit/s."
    )


def test_one_value_is_no_scan():
    assert describe(with_factor, {1.0: 0.8, 4.0: 2.0}) == ""

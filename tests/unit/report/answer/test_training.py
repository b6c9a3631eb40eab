"""The winner's settings, and the code that the answer prints for a workload."""

import math
from dataclasses import replace
from unittest.mock import MagicMock

import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.aggregation import trial_info
from dsgd_bench.config import read_study
from dsgd_bench.config.rate_scaling import find_training
from dsgd_bench.report.answer import training
from dsgd_bench.report.answer.grid import list_columns
from tests.support.runs.known_runs import change, disturb
from tests.support.runs.report_verdicts import make_runs, single_verdict

TABLES = {
    "study": {"ranks": 4, "budget": {"steps": 100}},
    "problem": {"kind": "mlp", "batch": 5},
    "optimizer": {"kind": "adamw", "lr": 0.01},
    "measure": {"target": {"loss": 1.0}},
}
EPOCH_SAMPLES = 400
SGP, ALL_REDUCE = {"kind": "osgp"}, {"kind": "allreduce"}
STRAGGLER = {"slowdown": {"kind": "constant", "ranks": [2], "factor": 3}}


def make_row(algorithm, seconds, changes):
    (trial,) = read_study(TABLES | {"algorithm": algorithm}, changes).trials
    info = trial_info(trial, "toy")
    info = replace(
        info,
        factors={**info.factors, "problem.workload": "model.py:make"},
        training=find_training(trial, ALGORITHMS[trial.algorithm.kind]),
    )
    runs = change(make_runs("sgp", seconds), trial=info)
    return change(runs, "times", per_epoch=2.0, samples_per_second=EPOCH_SAMPLES / 2)


def decide(*algorithms, changes=None):
    """Return the verdict on algorithms that are listed from fastest to slowest."""
    rows = [make_row(x, 1.0 + i, changes or {}) for i, x in enumerate(algorithms)]
    return single_verdict(*rows)


def print_code(*algorithms, changes=None):
    """Return the code of the short answer, and that of the details."""
    brief, further = training.list_notes(
        list_columns([decide(*algorithms, changes=changes)])
    )
    for note in brief[0], *further:
        compile(note.text, "answer", "exec")
        assert max(map(len, note.text.splitlines())) <= 80 - len("Train    ")
    return brief[0].text, [note.text for note in further]


def test_a_winning_rival_gets_its_call_and_all_reduce_follows():
    form = SGP | {"communication_dtype": "bfloat16", "compute": {"accumulation": 2}}
    changes = {"measure.average_window": 0.1, "optimizer.clip": 2}
    code, (other,) = print_code(form, ALL_REDUCE, changes=changes)
    call = " ".join(code.split())
    assert 'optimizer, "osgp", communication_dtype="bfloat16", max_grad_norm=2)' in call
    assert "AdamW(model.parameters(), lr=0.01, weight_decay=0.0, fused=True)" in call
    assert "every 2 batches of 5, with loss / 2" in call
    assert "/ (1 + 0.1 * t)" in call
    assert "DistributedDataParallel(model)" in other
    assert "clip_grad_norm_(model.parameters(), 2)" in other


def test_gossip_gets_the_rate_and_decay_that_its_workers_applied():
    """Each of 4 workers has its own AdamW, so the rate doubles and the decay halves."""
    changes = {"optimizer.scaling": "auto", "optimizer.weight_decay": 0.1}
    code, (other,) = print_code({"kind": "sgp"}, ALL_REDUCE, changes=changes)
    assert "lr=0.02, weight_decay=0.05," in " ".join(code.split())
    assert "lr=0.01, weight_decay=0.1," in " ".join(other.split())


@pytest.mark.parametrize("width", [{}, {"communication_dtype": "bfloat16"}])
def test_a_winning_all_reduce_gets_ddp(width):
    code, _ = print_code({"kind": "allreduce-bucketed"} | width, SGP)
    assert "DistributedDataParallel(model)" in code
    assert "DistributedOptimizer" not in code
    assert ("register_comm_hook" in code) == bool(width)


@pytest.mark.parametrize(
    ("algorithm", "expected", "has_sampler"),
    [
        ({"kind": "adpsgd"}, '"adpsgd"', True),
        ({"kind": "sgp"}, '"sgp"', False),
        ({"kind": "allreduce-balanced"}, '"allreduce"', True),
        (
            {"kind": "allreduce-balanced", "drop_stragglers": True},
            "Start only 3 ranks: leave out the slow ones (2).",
            False,
        ),
    ],
)
def test_a_straggler_gets_less_work_where_the_trial_gave_it_less(
    algorithm, expected, has_sampler
):
    code, _ = print_code(algorithm, ALL_REDUCE, changes=STRAGGLER)
    assert expected in code
    assert ("BalancedSampler" in code) == has_sampler


def test_a_group_keeps_the_batch_of_one_rank():
    code, _ = print_code(SGP, ALL_REDUCE, changes={"study.ranks_per_worker": 2})
    assert "ranks_per_worker=2" in code
    assert "every batch of 5" in code


def test_a_form_that_no_loop_runs_is_replaced_by_the_fastest_that_one_does():
    chunked = {"kind": "odsgd", "chunks": 4}
    code, _ = print_code(chunked, SGP, ALL_REDUCE)
    assert "A training loop cannot run OD-SGD" in code
    assert '"osgp"' in code
    code, _ = print_code(chunked)
    assert all(line.startswith("# ") for line in code.splitlines())


@pytest.mark.parametrize(
    ("schedule", "multipliers"),
    [
        (
            {"kind": "wsd", "warmup_fraction": 0.1},
            {0: 0.001, 5: 0.5, 10: 1, 80: 1, 95: 0.25, 120: 0},
        ),
        ({"kind": "linear", "length": 4}, {0: 1, 20: 0.75, 80: 0}),
        ({"kind": "cosine", "warmup": 1}, {10: 0.5, 60: 0.5, 40: (2 + 2**0.5) / 4}),
        ({"kind": "step", "at": [1, 2], "factor": 0.5}, {19: 1, 20: 0.5, 40: 0.25}),
        ({"warmup": 2, "warmup_lr": 0.002}, {0: 0.2, 20: 0.6, 40: 1}),
    ],
    ids=["wsd", "linear", "cosine", "step", "constant"],
)
def test_the_schedule_counts_steps(schedule, multipliers):
    """The budget has 100 steps, and an epoch has 400 / (4 x 5) = 20."""
    code, _ = print_code(ALL_REDUCE, SGP, changes={"optimizer.schedule": schedule})
    names = {"torch": MagicMock(), "model": MagicMock(), "math": math}
    exec(code, names)
    found = {step: names["schedule"](step) for step in multipliers}
    assert found == pytest.approx(multipliers)


def test_an_unreliable_result_has_its_code_only_in_the_details():
    rows = make_row(SGP, 1.0, {}), disturb(make_row(ALL_REDUCE, 2.0, {}), 0.9)
    brief, further = training.list_notes(list_columns([single_verdict(*rows)]))
    assert not brief
    assert len(further) == 2


def test_only_a_workload_gets_code():
    verdict = single_verdict(make_runs("sgp", 1.0), make_runs("allreduce", 2.0))
    assert training.list_notes(list_columns([verdict])) == ([], [])


def test_the_settings_name_the_form():
    form = SGP | {"communication_dtype": "bfloat16", "compute": {"accumulation": 2}}
    changes = {"study.ranks_per_worker": 2, "optimizer.kind": "sgd"}
    verdict = decide(form, ALL_REDUCE, changes=changes | {"optimizer.momentum": 0.5})
    assert training.describe_settings(verdict.winner) == (
        "OSGP, bfloat16 messages, 2 ranks per worker, batch 5 per rank, "
        "2 batches per step, learning rate 0.01, momentum 0.5"
    )

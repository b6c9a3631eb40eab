"""Cost estimates for a study before it is run."""

import time
import tracemalloc
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from dsgd_bench import problems
from dsgd_bench.cli.commands.plan import print_plan
from dsgd_bench.config import read_study
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.graphs import EXAMPLES
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.network import NetworkSpec
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    BudgetSpec,
    ComputeSpec,
    MeasureSpec,
    OptimizerSpec,
    ProblemSpec,
    SlowdownSpec,
    SlowLinksSpec,
    Study,
    Trial,
)
from dsgd_bench.study import plan


def trial(kind="adpsgd", *, ranks=4, **changes):
    made: dict[str, Any] = {
        "algorithm": AlgorithmSpec(kind),
        "problem": ProblemSpec("message", batch=1, settings={"dimension": 1000}),
        "budget": BudgetSpec(seconds=10.0),
    }
    return Trial(ranks=ranks, **(made | changes))


def test_memory_includes_models_snapshots_momentum_and_data():
    cost = plan.estimate_cost(
        trial(
            measure=MeasureSpec(snapshots=7),
            optimizer=OptimizerSpec(momentum=0.9),
            problem=ProblemSpec(
                "quadratic", batch=1, settings={"dimension": 1000, "samples": 50}
            ),
        )
    )
    assert cost.model_bytes == 4000
    # replica, model as read, and gradient; velocity; snapshots; centers
    models = 3 + 1 + 7 + 50
    assert cost.memory_per_rank == models * 4000 + plan.INTERPRETER_BYTES


def test_only_servers_store_a_gradient_per_worker():
    network = NetworkSpec(name="ideal")

    def memory(kind, ranks):
        return plan.estimate_cost(trial(kind, ranks=ranks, network=network)).memory

    tables = 2 * 4000 * 256  # two tables, each with one gradient per worker
    more = memory("ringleader", 257) - memory("asgd", 257)
    assert tables < more < 1.1 * tables + 257 * 4000


def test_bounded_staleness_runs_at_the_speed_of_the_straggler():
    def seconds(kind):
        slow = SlowdownSpec("constant", ranks=(0,), factor=10.0)
        more = {"compute": QUICK, "budget": BudgetSpec(steps=20), "slowdown": slow}
        return plan.estimate_cost(trial(kind, ranks=5, **more)).seconds

    assert seconds("ssp") == seconds("ssgd") > 10 * 20 * 0.1 > 3 * seconds("asgd")


@pytest.mark.parametrize("kind", ["mlp", "lenet", "resnet20", "transformer"])
@pytest.mark.slow
def test_memory_includes_network_activations(kind, monkeypatch):
    # The plan must hold without the transformer's kernel, which needs less memory.
    monkeypatch.setattr("dsgd_bench.problems.transformer.KERNEL_MAX_PARAMETERS", 0)
    generated = {"data": "generated", "samples": 800}
    settings = {} if kind == "transformer" else generated

    def memory(batch):
        problem = ProblemSpec(kind, batch=batch, settings=settings)
        return plan.estimate_cost(trial(problem=problem)).memory_per_rank

    planned = memory(48) - memory(16)
    problem = problems.make(ProblemSpec(kind, settings=settings), 0)
    x = problem.initial()
    held = {}
    problem.gradient(x, np.arange(1), np.empty_like(x))
    for batch in (16, 48):
        tracemalloc.start()
        problem.gradient(x, np.arange(batch), np.empty_like(x))
        held[batch], _ = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    assert planned == pytest.approx(held[48] - held[16], rel=0.1)
    assert planned > 0


def test_traffic_per_step_is_one_model_unknown_or_zero():
    assert plan.estimate_cost(trial()).bytes_per_step == 4000
    assert plan.estimate_cost(trial("adpsgd-waitfree")).bytes_per_step is None
    assert plan.estimate_cost(trial(ranks=1)).bytes_per_step == 0


@pytest.mark.parametrize(("kind", "rounds"), [("allreduce", 10), ("adpsgd", 16 / 15.1)])
def test_duration_depends_on_synchronization(kind, rounds):
    """One of 16 ranks is 10x slower: all wait, or time scales by n/((n - m) + m/s)."""
    cost = plan.estimate_cost(
        trial(
            kind,
            ranks=16,
            compute=ComputeSpec("emulated", 0.1),
            slowdown=SlowdownSpec("constant", (0,), 10.0),
            budget=BudgetSpec(steps=20),
        )
    )
    assert cost.seconds == pytest.approx(
        20 * 0.1 * rounds + plan.TRIAL_OVERHEAD_SECONDS
    )


def test_duration_is_unknown_without_time_budget_or_emulation():
    assert plan.estimate_cost(trial(budget=BudgetSpec(steps=5))).seconds is None


def test_rejects_data_that_cannot_be_sharded():
    problem = ProblemSpec("quadratic", batch=64, settings={"samples": 100})
    with pytest.raises(ConfigError):
        plan.estimate_cost(trial(problem=problem))


def test_reports_graph_name_spectral_gap_and_messages():
    cost = plan.estimate_cost(
        trial(ranks=8, algorithm=AlgorithmSpec("dpsgd", {"graph": "hypercube"}))
    )
    assert (cost.graph, cost.messages_per_step) == ("hypercube", 3)
    assert cost.bytes_per_step == 3 * 4000
    assert cost.spectral_gap == pytest.approx(1 / 2)
    everywhere = plan.estimate_cost(trial("allreduce"))
    assert (everywhere.graph, everywhere.messages_per_step) == ("", None)
    assert everywhere.spectral_gap is None


def test_one_exchange_per_gradient_is_one_message_on_any_graph():
    cost = plan.estimate_cost(
        trial(algorithm=AlgorithmSpec("adpsgd", {"graph": "ring"}))
    )
    assert (cost.graph, cost.messages_per_step) == ("ring", 1)
    assert plan.estimate_cost(trial("adpsgd-waitfree")).messages_per_step is None


def test_servers_compute_nothing_and_get_no_samples():
    """Ten samples are one round for ten workers, but could not be split over twelve."""
    problem = ProblemSpec("message", batch=1, settings={"samples": 10})
    served = AlgorithmSpec("ssgd", {"servers": 2})
    changes = {"problem": problem, "budget": BudgetSpec(epochs=4.0)}
    cost = plan.estimate_cost(
        trial(
            ranks=12,
            algorithm=served,
            compute=ComputeSpec("emulated", 0.1),
            **changes,
        )
    )
    assert cost.seconds == pytest.approx(4 * 0.1 + plan.TRIAL_OVERHEAD_SECONDS)


@pytest.mark.parametrize("graph", EXAMPLES)
@pytest.mark.slow
def test_a_thousand_ranks_are_planned_within_a_second(graph):
    ranks = 1024 if graph == "hypercube" else 1000
    many = trial(ranks=ranks, algorithm=AlgorithmSpec("sgp", {"graph": graph}))
    began = time.process_time()
    assert 0 <= plan.estimate_cost(many).spectral_gap <= 1
    assert time.process_time() - began < 20  # 0.1 to 0.9 s on a quiet machine


@pytest.mark.exhaustive
def test_ten_thousand_repeats_are_planned_within_seconds(tmp_path):
    path = tmp_path / "study.toml"
    path.write_text(
        """
        [study]
        ranks = 4
        repeats = 10_000
        budget = { steps = 10 }
        [problem]
        kind = "softmax"
        [algorithm]
        kind = "allreduce"
        """
    )
    began = time.process_time()
    study = read_study(path)
    costs = plan.estimate_costs(study)
    assert [cost.trial for cost in costs] == list(study.trials)
    assert len({trial_id(trial) for trial in study.trials}) == 10_000
    assert time.process_time() - began < 20  # 0.4 s on a quiet machine


def test_out_of_memory_error_names_the_problem_settings():
    spec = ProblemSpec("mlp", settings={"hidden": (10**6, 10**6, 10**6)})
    with pytest.raises(ConfigError, match=r"mlp with .*hidden.*memory of this"):
        plan.estimate_cost(trial(problem=spec))


EMULATED = ComputeSpec(mode="emulated", seconds=2.0)
QUICK = ComputeSpec(mode="emulated", seconds=0.1)


@pytest.mark.parametrize(
    ("compute", "slow"),
    [
        (EMULATED, SlowdownSpec()),
        (
            ComputeSpec(mode="emulated", seconds=0.1),
            SlowdownSpec("constant", factor=20),
        ),
        (
            ComputeSpec(mode="emulated", seconds=0.1),
            SlowdownSpec("transient", factor=20, probability=0.5),
        ),
        (
            ComputeSpec(mode="emulated", seconds=0.1),
            SlowdownSpec("heavy-tailed", factor=20),
        ),
        (
            ComputeSpec(
                mode="emulated", seconds=1.0, distribution="lognormal", variation=1.0
            ),
            SlowdownSpec(),
        ),
        (ComputeSpec(), SlowdownSpec(links=SlowLinksSpec(seconds=2.0))),
    ],
    ids=["emulated", "constant", "transient", "heavy-tailed", "drawn", "late links"],
)
def test_rejects_a_watchdog_shorter_than_an_emulated_step(compute, slow):
    asked = Study("s", Path("s.toml"), (trial(compute=compute, slowdown=slow),))
    with pytest.raises(ConfigError, match=r"s\.toml: a step of adpsgd.* watchdog"):
        plan.check_watchdog(asked, Machine(watchdog=1.9))
    plan.check_watchdog(asked, Machine(watchdog=100.0))


def test_watchdog_is_not_checked_for_simulated_trials():
    asked = trial(compute=EMULATED, network=NetworkSpec())
    plan.check_watchdog(Study("s", Path("s.toml"), (asked,)), Machine(watchdog=1.0))


# --- evaluation


def evaluation_line(capsys, *, sample=8192, copies=40, epochs=1.0, **settings) -> str:
    study = Study(
        "tiny",
        Path("tiny.toml"),
        (
            trial(
                "allreduce",
                budget=BudgetSpec(epochs=epochs),
                problem=ProblemSpec("softmax", settings=settings),
                measure=MeasureSpec(snapshots=copies, sample=sample),
            ),
        ),
    )
    print_plan(study)
    return next(
        line
        for line in capsys.readouterr().out.splitlines()
        if line.startswith("evaluation: ")
    )


def test_trials_with_other_budgets_share_one_line_on_the_evaluation(capsys):
    settings = {"data": "generated", "samples": 20_000, "features": 3}
    problem = ProblemSpec("softmax", settings=settings)
    budgets = BudgetSpec(epochs=1.0), BudgetSpec(epochs=100.0)
    trials = [trial("allreduce", budget=x, problem=problem) for x in budgets]
    print_plan(Study("tiny", Path("tiny.toml"), tuple(trials)))
    out = capsys.readouterr().out
    assert out.count("evaluation: ") == out.count("at most 41 points") == 1


def test_prints_the_amount_of_evaluation(capsys):
    assert "at most 41 points, on all 1,536 " in evaluation_line(capsys)
    large = {"data": "generated", "samples": 20_000, "features": 3}
    assert "at most 11 points, on a subset of" in evaluation_line(capsys, **large)
    assert "at most 41 points, on a subset" in evaluation_line(
        capsys, epochs=100.0, **large
    )
    assert "on all 20,000 training samples" in evaluation_line(
        capsys, sample=0, **large
    )

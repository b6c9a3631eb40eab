"""Plug-in algorithms: their final model, resuming, and lossy methods under `check`."""

import numpy as np
import pytest

from dsgd_bench.cli import dispatch
from dsgd_bench.errors import AlgorithmError
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.plugins import loader
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    BudgetSpec,
    ComputeSpec,
    ProblemSpec,
    Trial,
)
from dsgd_bench.testing import CONTRACTS, Case, ContractError
from dsgd_bench.trace import reader
from dsgd_bench.trial.run import TrialRun

PLUGINS = """
from itertools import count
import numpy as np
from dsgd_bench.algorithms.kit import Facts, algorithm

def step(x, worker):
    g = np.zeros_like(x)
    worker.gradient(x, out=g)
    worker.update(x, g)
    worker.fabric.average(x)

def in_place(x, worker):
    while True:
        yield x
        step(x, worker)

def other_array(x, worker):
    y = x.copy()
    while True:
        yield y
        step(y, worker)

def rebinds(x, worker):
    while True:
        yield x
        x = x.copy()
        step(x, worker)

def doubled(x, worker):
    while True:
        yield x
        x *= 0.5
        step(x, worker)
        x *= 2

def doubled_view(x, worker):
    while True:
        yield 2 * x
        step(x, worker)

def yields_loss(x, worker):
    while True:
        yield np.float32(1.0)
        step(x, worker)

def momentum(x, worker, velocity):
    g = np.zeros_like(x)
    while True:
        yield x
        worker.gradient(x, out=g)
        velocity *= 0.9
        velocity += g
        worker.update(x, velocity)

def kept_momentum(x, worker):
    yield from momentum(x, worker, worker.state.keep("velocity", np.zeros_like(x)))

def lost_momentum(x, worker):
    yield from momentum(x, worker, np.zeros_like(x))

lost_asynchronously = algorithm("async", Facts(traits={"asynchronous"}))(lost_momentum)

def lost_counter(x, worker, *, every: int = 25):
    g = np.zeros_like(x)
    for number in count(1):
        yield x
        worker.gradient(x, out=g)
        worker.update(x, g)
        if number % every == 0:
            worker.fabric.average(x)

def top_k(x, worker, *, density: float = 0.05):
    g, error = np.zeros_like(x), worker.state.keep("error", np.zeros_like(x))
    while True:
        yield x
        worker.gradient(x, out=g)
        error += g
        largest = np.argsort(-np.abs(error))[: max(1, int(density * x.size))]
        g[:] = 0
        g[largest], error[largest] = error[largest], 0
        worker.fabric.average(g)
        worker.update(x, g)

TRAITS = {"synchronous", "identical"}
lossy = algorithm("lossy", Facts(traits=TRAITS | {"lossy"}))(top_k)
exact = algorithm("exact", Facts(traits=TRAITS, checked_with={"density": 1.0}))(top_k)
"""


@pytest.fixture
def plugin_reference(tmp_path):
    (tmp_path / "plugins.py").write_text(PLUGINS)
    return f"{tmp_path}/plugins.py"


@pytest.fixture
def run_plugin(plugin_reference, tmp_path):
    """Return a function that runs a plug-in with stops and returns the trace."""

    def run_with_stops(name, *stops, ranks=2):
        trial = Trial(
            ranks=ranks,
            algorithm=AlgorithmSpec(loader.pin(f"{plugin_reference}:{name}")),
            problem=ProblemSpec("quadratic", batch=4, settings={"dimension": 4}),
            compute=ComputeSpec("emulated", 0.01),
            budget=BudgetSpec(steps=30),
        )
        folder = tmp_path / f"{name}-{len(stops)}"
        folder.mkdir()
        for step in (*stops, 1000):
            is_due = iter([False] * step + [True] * 1000).__next__
            World(ranks).run(TrialRun(trial, folder, "toy", "none", {}, is_due))
        return reader.open_trace(folder / "trace.h5")

    return run_with_stops


@pytest.mark.parametrize("stops", [(), (5, 7)])
@pytest.mark.parametrize(
    ("name", "reference"),
    [("other_array", "in_place"), ("rebinds", "in_place"), ("doubled_view", "doubled")],
)
@pytest.mark.slow
def test_final_model_is_last_one_yielded(run_plugin, name, reference, stops):
    result = run_plugin(name, *stops)
    np.testing.assert_array_equal(
        result["loss_of_mean"], run_plugin(reference)["loss_of_mean"]
    )
    assert len(result.interruptions) == len(stops)


def test_rejects_yield_that_is_not_a_model(run_plugin):
    with pytest.raises(AlgorithmError, match="float32 that is not a flat model"):
        run_plugin("yields_loss")


@pytest.mark.parametrize(
    ("name", "ranks", "resumed"),
    [
        ("kept_momentum", 2, True),
        ("lost_momentum", 2, False),
        ("lost_counter", 2, False),
        ("lost_asynchronously", 1, False),
    ],
)
def test_stop_does_not_change_result(run_plugin, capfd, name, ranks, resumed):
    stopped, whole = run_plugin(name, 9, ranks=ranks), run_plugin(name, ranks=ranks)
    np.testing.assert_array_equal(stopped["loss"], whole["loss"])
    assert bool(stopped.interruptions) == resumed
    assert ("worker.state.keep" in capfd.readouterr().err) != resumed


def test_trial_is_not_restarted_forever(run_plugin):
    with pytest.raises(AlgorithmError, match="stopped again without getting further"):
        run_plugin("lost_momentum", 9, 9)


@pytest.mark.parametrize(
    ("name", "ranks"),
    [("lost_momentum", 1), ("lost_asynchronously", 1), ("lost_counter", 2)],
)
def test_resumes_contract_detects_lost_state(plugin_reference, name, ranks):
    with pytest.raises(ContractError, match="by stopping and resuming"):
        CONTRACTS["resumes"].holds(Case(f"{plugin_reference}:{name}", ranks))


@pytest.mark.parametrize("name", ["lossy", "exact"])
@pytest.mark.parametrize("ranks", ["1", "2"])
def test_check_accepts_declared_lossy_method(plugin_reference, name, ranks):
    assert (
        dispatch.main(
            ["check", f"{plugin_reference}:{name}", "--ranks", ranks, "--seed", "0"]
        )
        == 0
    )


def test_check_explains_how_to_declare_lossy_method(plugin_reference, capsys):
    assert (
        dispatch.main(
            ["check", f"{plugin_reference}:top_k", "--ranks", "1", "--seed", "0"]
        )
        == 1
    )
    output = capsys.readouterr().out
    assert output.count(" failed on") == 1
    assert "checked_with" in output
    assert "'lossy'" in output

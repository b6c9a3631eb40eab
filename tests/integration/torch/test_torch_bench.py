"""The benchmarks that compare gradients and training loops with PyTorch."""

from itertools import product
from types import SimpleNamespace

import pytest

from dsgd_bench.errors import DsgdError
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.tools.bench.gradient_cases import NETWORKS
from dsgd_bench.tools.bench.gradients import (
    MISSING_CELL,
    ProblemOptions,
    benchmark_gradients,
)
from dsgd_bench.tools.bench.loop_pairs import MODELS, PAIRS
from dsgd_bench.tools.bench.roofline import Roofline

pytest.importorskip("torch", reason="PyTorch is an extra, and not installed here")

ROOFLINE = Roofline(bandwidth=1e10, flop_rate=1e11)


@pytest.fixture
def bench(monkeypatch, capsys):
    """Return a function that runs the benchmark with a fake roofline for its output."""
    monkeypatch.setattr(
        "dsgd_bench.tools.bench.gradients.measure_roofline",
        lambda device, options: ROOFLINE,
    )

    def run(**options):
        short = {"names": ("mlp",), "iterations": 2, "warm_up": 0, "compiled": False}
        requested = ProblemOptions(**{**short, **options})
        World(1).run(lambda fabric: benchmark_gradients(fabric, requested))
        return capsys.readouterr().out.splitlines()

    return run


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "dtype"), list(product(NETWORKS, ["float64", "float32"]))
)
def test_torch_computes_the_same_gradient(bench, name, dtype):
    lines = bench(names=(name,), dtype=dtype, batches=(16,), iterations=1)
    (row,) = [line for line in lines if line.startswith(f"{name} ")]
    # rounding error; in float32 it may switch a unit near 0 on or off
    assert float(row.split()[10]) < {"float64": 1e-10, "float32": 1e-2}[dtype]


def test_rejects_mismatching_gradient(bench, monkeypatch):
    from dsgd_bench.tools.bench.torch_reference import TorchReference

    # keeps its initial model
    monkeypatch.setattr(TorchReference, "load_parameters", lambda self, x: None)
    with pytest.raises(DsgdError, match="report this as a bug in dsgd-bench"):
        bench()


def test_compiler_failure_shows_dash_and_reason(bench, monkeypatch):
    from dsgd_bench.tools.bench.torch_reference import TorchReference

    def fail(self, positions):
        raise RuntimeError("Failed to find C compiler.\nPlease specify via CC.")

    monkeypatch.setattr(TorchReference, "compiled", fail)
    lines = bench(compiled=True)
    message = (
        "# No compiled mlp: RuntimeError: Failed to find C compiler. Please specify"
    )
    assert any(line.startswith(message) for line in lines)
    (row,) = [line for line in lines if line.startswith("mlp ")]
    assert row.split()[11:] == [MISSING_CELL] * 5
    assert MISSING_CELL not in row.split()[:11]


@pytest.mark.slow
def test_loop_benchmark_compares_the_wrapper_with_plain_pytorch(dsgd_bench):
    process = dsgd_bench("bench", "loop", "--case", "wrapper", "-m", "4K", "-i", "2")
    assert process.returncode == 0, process.stdout
    rows = [line.split() for line in process.stdout.splitlines() if line[0] != "#"]
    assert [row[0] for row in rows] == ["plain", "allreduce", "FOM"]
    assert float(rows[-1][2]) == pytest.approx(float(rows[1][2]), abs=0.01)


@pytest.mark.slow
@pytest.mark.parametrize("case", ["allreduce", "straggler"])
def test_each_rank_of_a_loop_benchmark_has_its_own_batch(dsgd_bench, case):
    options = f"--case {case} -m 4K -i 2"
    process = dsgd_bench("bench", "loop", *options.split())
    assert process.returncode == 0, process.stdout
    assert "identical data" not in process.stdout


@pytest.mark.slow
def test_each_algorithm_does_the_work_of_its_peer(dsgd_bench):
    options = "-n 2 -m 8K --dtype float64 --models large -i 1"
    process = dsgd_bench("bench", "loop", "--case", "peers", *options.split())
    assert process.returncode == 0, process.stdout
    rows = {row[0]: row for row in map(str.split, process.stdout.splitlines())}
    difference = {name: float(rows[name][-1]) for name in PAIRS}
    assert max(difference["allreduce"], difference["localsgd"]) < 1e-12
    assert difference["fp16"] < 1e-12  # on two ranks, both sides round alike
    # Both sides compress, with other random factors.
    assert 1e-12 < difference["powersgd"] < 1e-3
    assert process.stdout.count("FOM loop_peers_large_") == len(PAIRS)


@pytest.mark.slow
def test_every_epoch_of_the_balanced_case_has_all_samples(dsgd_bench):
    options = "--case balanced -n 2 --steps 6 --seconds 1ms"
    process = dsgd_bench("bench", "loop", *options.split())
    assert process.returncode == 0, process.stdout
    rows = [line.split() for line in process.stdout.splitlines()]
    samples = [int(row[2]) for row in rows if row[1:2] in (["balanced"], ["equal"])]
    assert samples == [6 * 64] * 4 + [64] + [2 * 64] * 8
    assert process.stdout.count("FOM loop_balanced_") == 9


def test_sleeping_model_sleeps_between_the_gradients_of_its_layers(monkeypatch):
    from dsgd_bench.tools.bench import torch_loops

    model = torch_loops.make_model(4096, MODELS["sleeping"], backward=0.48)
    sleeps = []

    def record(seconds):
        sleeps.append((seconds, sum(p.grad is not None for p in model.parameters())))

    monkeypatch.setattr(torch_loops, "time", SimpleNamespace(sleep=record))
    torch_loops.make_step(model, torch_loops.make_sgd(model))()
    expected = [(0.01, 0)] * 16 + [(0.03, ready) for ready in range(16)]
    assert sleeps == [pytest.approx(each) for each in expected]


@pytest.mark.filterwarnings("ignore:`torch.jit.:DeprecationWarning")
def test_a_search_that_ends_early_yields_its_best_configuration(monkeypatch):
    from dsgd_bench.tools.bench import torch_loops, torch_peers
    from dsgd_bench.tools.bench.loop import LoopOptions

    peers = {str(k): lambda _, seconds=k: seconds for k in (1.0, 2.0, 3.0, 4.0)}
    monkeypatch.setattr(torch_peers, "_configurations", lambda *_: peers)
    monkeypatch.setattr(torch_peers, "_time_steps", lambda *a: [[x] for x in a[2]])
    case = PAIRS["powersgd"], torch_loops.make_model(400), MODELS["large"]
    (result,) = World(1).run(lambda f: torch_peers.time_pair(f, *case, LoopOptions()))
    assert (len(result.search), result.peer_seconds) == (3, [1.0])

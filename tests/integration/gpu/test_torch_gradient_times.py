"""The GPU gradient benchmark: gradients match PyTorch's; no timings are published."""

import pytest

from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.tools.bench.gradient_cases import NETWORKS
from dsgd_bench.tools.bench.gradients import (
    ERROR_TOLERANCE,
    ProblemOptions,
    benchmark_gradients,
)

pytestmark = pytest.mark.gpu

cupy = pytest.importorskip("cupy", reason="CuPy is an extra, and not installed here")


@pytest.fixture(autouse=True, scope="module")
def device() -> None:
    if not cupy.cuda.is_available():
        pytest.skip("there is no CUDA device here")


def output_lines(capsys, **options):
    short = {"iterations": 2, "warm_up": 1, "compiled": False, "device": "cuda"}
    requested = ProblemOptions(**{**short, **options})
    World(1).run(lambda fabric: benchmark_gradients(fabric, requested))
    return capsys.readouterr().out.splitlines()


@pytest.mark.parametrize(
    ("dtype", "precision"),
    [
        ("float64", "float32"),
        ("float32", "float32"),
        ("float32", "tf32"),
        ("float32", "bfloat16"),
    ],
)
def test_gradients_match_torch_and_times_respect_roofline(capsys, dtype, precision):
    torch = pytest.importorskip("torch", reason="PyTorch is an extra")
    if not torch.cuda.is_available():
        pytest.skip("this PyTorch is not built for CUDA, or sees no device")
    lines = output_lines(capsys, dtype=dtype, precision=precision)
    rows = [line.split() for line in lines if line.split()[0] in NETWORKS]
    assert [row[0] for row in rows] == list(NETWORKS)
    kind = precision if precision != "float32" else dtype
    for row in rows:
        assert float(row[10]) <= ERROR_TOLERANCE[kind]
        assert float(row[5]) > 0.9, "a floor is measured, too: a tenth is its noise"

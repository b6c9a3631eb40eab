"""The kernel benchmark's comparison with PyTorch's fused optimizers."""

import json

import numpy as np
import pytest

from dsgd_bench.arrays import HOST
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.tools.bench.kernel_cases import vector_cases
from dsgd_bench.tools.bench.kernels import KernelOptions, benchmark_kernels
from tests.support.benchmark_output import parse_foms

pytest.importorskip("torch", reason="PyTorch is an extra, and not installed here")

UPDATES = ("descend", "update", "momentum", "AdamW")


def change_after_two_steps(name, implementation):
    """Return how far one implementation moves the model and the optimizer's state."""
    from dsgd_bench.tools.bench.torch_reference import make_fused_step

    case = next(c for c in vector_cases(HOST, 8 * 1003, "float64") if c.name == name)
    update = case.torch_update
    vectors = [update.model, update.gradient, *update.state.values()]
    before = np.array(vectors)
    steps = {"fused": case.fused, "naive": case.naive, "torch": make_fused_step(update)}
    steps[implementation]()
    steps[implementation]()
    return np.array(vectors) - before


@pytest.mark.parametrize("implementation", ["naive", "torch"])
@pytest.mark.parametrize("name", UPDATES)
def test_baselines_compute_the_same_step(name, implementation):
    expected = change_after_two_steps(name, "fused")
    assert expected[0].all()
    actual = change_after_two_steps(name, implementation)
    np.testing.assert_allclose(actual, expected, rtol=1e-9, atol=1e-14)


def test_only_optimizer_steps_have_a_pytorch_time(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("dsgd_bench.tools.bench.kernels.SAMPLE_SECONDS", 0.0)
    monkeypatch.setattr("dsgd_bench.tools.bench.kernels.MATRIX_ORDER", {"cpu": 16})
    path = tmp_path / "out.json"
    options = KernelOptions.from_argv(["-m", "4K", "-i", "2", "--json", str(path)])
    World(1).run(lambda fabric: benchmark_kernels(fabric, options))
    lines = capsys.readouterr().out.splitlines()
    assert any(line.endswith("vs. PyTorch") for line in lines)
    assert {name for name in parse_foms(lines) if "torch" in name} == {
        f"torch_over_kernel_{name}_4KiB" for name in UPDATES
    }
    rows = json.loads(path.read_text())["rows"]
    samples = {row["kernel"]: len(row["torch_seconds"]) for row in rows}
    assert samples == dict.fromkeys(samples, 0) | dict.fromkeys(UPDATES, 2)

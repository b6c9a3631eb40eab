"""A loss or metric that broadcasts outputs against labels gets a warning."""

import pytest

torch = pytest.importorskip("torch", reason="PyTorch is an extra, and not installed")

from tests.integration.torch.test_torch_workload_numbers import build  # noqa: E402

SOURCE = """
import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.data import TensorDataset

from dsgd_bench.pytorch import Workload

LOSSES = {
    "square": lambda out, y: ((out - y) ** 2).mean(),
    "scaled": lambda out, y: (y.float() / 2 - out.tanh()).abs().mean(),
    "builtin": F.mse_loss,
    "reshaped": lambda out, y: ((out - y.view_as(out)) ** 2).mean(),
    "pairs": lambda out, y: ((out[:, None] - out) * (y[:, None] > y)).exp().mean(),
}


def make(name: str, flat_output: bool, flat_labels: bool, metric: str = "reshaped"):
    x = torch.randn(32, 4)
    samples = TensorDataset(x, x.sum(1, keepdim=not flat_labels))
    model = nn.Sequential(nn.Linear(4, 1), *[nn.Flatten(0)] * flat_output)
    return Workload(
        model=model,
        train=samples,
        validation=samples,
        loss=LOSSES[name],
        metric=LOSSES[metric],
    )
"""


@pytest.fixture
def warnings_of(tmp_path):
    (tmp_path / "w.py").write_text(SOURCE)

    def warnings_of(**settings):
        caveats = build(tmp_path / "w.py", **settings).caveats
        return " ".join(each for each in caveats if "broadcasts" in each)

    return warnings_of


@pytest.mark.parametrize("name", ["square", "scaled", "builtin"])
@pytest.mark.parametrize("flat", [False, True])
@pytest.mark.filterwarnings("ignore:Using a target size")
def test_only_unequal_shapes_are_reported(warnings_of, name, flat):
    outputs, labels = ("(7,)", "(7, 1)") if flat else ("(7, 1)", "(7,)")
    shapes = f"broadcasts outputs of shape {outputs} against labels of shape {labels}"
    unequal = {"flat_output": flat, "flat_labels": not flat}
    assert f"loss {shapes}" in warnings_of(name=name, **unequal)
    assert f"metric {shapes}" in warnings_of(name="reshaped", metric=name, **unequal)
    assert not warnings_of(name=name, flat_output=flat, flat_labels=flat)


def test_a_loss_over_pairs_of_samples_is_not_reported(warnings_of):
    assert not warnings_of(name="pairs", flat_output=True, flat_labels=True)

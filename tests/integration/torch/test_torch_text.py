"""PyTorch language models: the loss formula, causality and invalid input."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import make, text
from dsgd_bench.spec.trial import ProblemSpec
from tests.support.paths import ROOT

LANGUAGE = ROOT / "configs" / "models" / "language.py"

TEXT = "to be, or not to be, that is the question: " * 12

MODULES = """
import torch
from torch import nn


class Pairs(nn.Module):
    # scores of the next symbol by the last one alone: a table
    def __init__(self, classes):
        super().__init__()
        self.table = nn.Embedding(classes, classes)

    def forward(self, texts):
        if texts.dtype != torch.int64:
            raise TypeError(f"symbols are {texts.dtype}")
        return self.table(texts)


class OneGuess(Pairs):
    def forward(self, texts):
        return super().forward(texts).mean(dim=1)
"""


@pytest.fixture
def problem(tmp_path: Path) -> Any:
    """Return a function that builds a problem from a module above, or from a path."""
    reason = "PyTorch is an extra of its own, [torch], and not installed here"
    pytest.importorskip("torch", reason=reason)
    (tmp_path / "modules.py").write_text(MODULES)
    (tmp_path / "text").write_text(TEXT)

    def build(name: str, **overrides: Any) -> Any:
        module = name if ":" in name else f"{tmp_path}/modules.py:{name}"
        file = {"data": "text", "file": str(tmp_path / "text"), "length": 6}
        settings = {"module": module, **file, **overrides}
        return make(ProblemSpec("torch", dtype="float64", settings=settings), seed=3)

    return build


def test_loss_gradient_and_accuracy_cover_all_positions(
    problem: Any, tmp_path: Path
) -> None:
    pairs, data = problem("Pairs"), text.load(str(tmp_path / "text"), 6)
    x, n = pairs.initial(), data.classes
    table = x.reshape(n, n)
    shares = np.exp(table) / np.exp(table).sum(axis=1, keepdims=True)
    batch = np.array([3, 1, 4, 1])
    last, following = data.inputs[batch].ravel(), data.labels[batch].ravel()
    slope = np.zeros((n, n))
    np.add.at(slope, last, shares[last] / last.size)
    np.add.at(slope, (last, following), -1 / last.size)
    g = np.full_like(x, np.nan)
    loss = pairs.gradient(x, batch, g)
    expected = -np.log(shares[last, following]).mean()
    assert loss == pytest.approx(expected, rel=1e-12)
    np.testing.assert_allclose(g.reshape(n, n), slope, rtol=0, atol=1e-15)
    [actual] = pairs.evaluate([x])
    assert actual.loss == pytest.approx(
        -np.log(shares[data.inputs, data.labels]).mean(), rel=1e-12
    )
    predicted = table.argmax(axis=1)[data.held_inputs] == data.held_labels
    assert actual.accuracy == pytest.approx(predicted.mean(), rel=1e-12)


def test_non_iid_shards_are_sections_of_the_text(problem: Any) -> None:
    pairs = problem("Pairs")
    assert pairs.labels.shape == (pairs.samples,)
    assert set(pairs.labels) == set(range(text.SECTIONS))


def test_example_model_is_causal(problem: Any) -> None:
    """Also check that the initial model predicts all symbols about equally."""
    import torch

    language = problem(f"{LANGUAGE}:Language")
    x = language.initial()
    loss = language.gradient(x, np.arange(20), np.empty_like(x))
    assert loss == pytest.approx(np.log(len(set(TEXT))), abs=0.5)
    one = torch.zeros((1, 6), dtype=torch.int64)
    other = one.clone()
    other[0, 3] = 1
    with torch.no_grad():
        change = (language._module(one) - language._module(other)).abs().amax(dim=2)
    assert change[0, :3].max() < 1e-12
    assert change[0, 3:].min() > 1e-6


@pytest.mark.parametrize(
    ("name", "overrides", "message"),
    [
        ("OneGuess", {}, r"must return logits of shape \(2, 6, 15\)"),
        ("Pairs", {"samples": 60}, "only to generated data"),
        ("Pairs", {"data": "digits", "file": ""}, "length applies only to text"),
        ("Pairs", {"length": 10_000}, "fewer than two sequences"),
    ],
)
def test_rejects_invalid_settings(
    problem: Any, name: str, overrides: dict[str, Any], message: str
) -> None:
    with pytest.raises(ConfigError, match=message):
        problem(name, **overrides)

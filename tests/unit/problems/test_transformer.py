"""The transformer language model: formula, gradients, text input and use of context."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import numpy as np
import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import Batches
from dsgd_bench.problems.transformer import Transformer

FIBONACCI = "11230331404432022410" * 100
"""Each digit is the sum of the previous two modulo 5, so prediction needs both."""

SMALL: dict[str, Any] = {"length": 6, "width": 4, "heads": 2, "dtype": "float64"}


@pytest.fixture
def text_file(tmp_path: Path) -> str:
    path = tmp_path / "digits.txt"
    path.write_text(FIBONACCI)
    return str(path)


def perturbed_model(problem: Transformer) -> np.ndarray:
    random = np.random.default_rng(1)
    return problem.initial() + 0.1 * random.standard_normal(problem.dimension)


def reference_logits(
    x: np.ndarray, sequence: np.ndarray, width: int, heads: int
) -> np.ndarray:
    """Return the logits after each of five symbols, computed position by position."""
    at = 0

    def weights(*shape: int) -> np.ndarray:
        nonlocal at
        at += int(np.prod(shape))
        return x[at - int(np.prod(shape)) : at].reshape(shape)

    def dense(rows: np.ndarray, outputs: int) -> np.ndarray:
        return rows @ weights(rows.shape[1], outputs) + weights(outputs)

    def norm(rows: np.ndarray) -> np.ndarray:
        deviation = np.sqrt(rows.var(axis=1, keepdims=True) + 1e-5)
        return (rows - rows.mean(axis=1, keepdims=True)) / deviation

    def attention(rows: np.ndarray) -> np.ndarray:
        size, out = width // heads, np.zeros((len(rows), width))
        for t in range(len(rows)):
            for first in range(0, width, size):
                q, k, v = (rows[:, n * width + first :][:, :size] for n in range(3))
                shares = np.exp(k[: t + 1] @ q[t] / np.sqrt(size))
                out[t, first : first + size] = shares @ v[: t + 1] / shares.sum()
        return out

    h = weights(5, width)[sequence] + weights(len(sequence), width)
    for _ in range(2):
        h = h + dense(attention(dense(norm(h), 3 * width)), width)
        h = h + dense(np.maximum(dense(norm(h), 4 * width), 0), width)
    scores = dense(norm(h), 5)
    assert at == len(x)
    return scores


def test_loss_matches_formula(text_file: str) -> None:
    problem = Transformer(file=text_file, **SMALL)
    x = perturbed_model(problem)
    digits = np.array([int(digit) for digit in FIBONACCI])
    losses = []
    for sample in (3, 7):
        at = np.arange(6 * sample, 6 * sample + 6)
        scores = reference_logits(x, digits[at], 4, 2)
        correct = scores[np.arange(6), digits[at + 1]]
        losses.append(np.mean(np.log(np.exp(scores).sum(axis=1)) - correct))
    actual = problem.gradient(x, np.array([3, 7]), np.empty_like(x))
    assert actual == pytest.approx(np.mean(losses), rel=1e-12)


def test_gradient_of_every_layer_matches_finite_differences(text_file: str) -> None:
    problem = Transformer(file=text_file, **SMALL)
    x, parts = perturbed_model(problem), list[slice]()
    batch, h = np.array([3, 1, 4, 1]), 2e-6
    g, unused = np.full_like(x, np.nan), np.empty_like(x)
    problem.gradient(x, batch, g, parts.append)
    random = np.random.default_rng(2)
    for part in 3 * parts:
        step = np.zeros_like(x)
        step[part] = random.standard_normal(part.stop - part.start)
        step *= h / np.linalg.norm(step)
        loss_change = problem.gradient(x + step, batch, unused)
        loss_change -= problem.gradient(x - step, batch, unused)
        error = abs(loss_change / 2 - g @ step)
        assert error < 1e-7 * h * np.linalg.norm(g[part]), part


def test_reports_slices_last_to_first(text_file: str) -> None:
    problem = Transformer(file=text_file, **SMALL)
    x, parts = perturbed_model(problem), list[slice]()
    whole, g = np.empty_like(x), np.full_like(x, np.nan)
    loss = problem.gradient(x, np.arange(8), whole)

    def ready(part: slice) -> None:
        np.testing.assert_array_equal(g[part], whole[part])
        parts.append(part)

    assert problem.gradient(x, np.arange(8), g, ready) == loss
    assert len(parts) == 1 + 4 * 2 + 1  # embedding, four matrices per layer, logits
    ends = [problem.dimension, *(part.start for part in parts)]
    assert [part.stop for part in parts] == ends[:-1]
    assert ends[-1] == 0


def test_learns_dependence_on_earlier_context(text_file: str) -> None:
    problem = Transformer(file=text_file, length=10, width=16, heads=2, layers=1)
    x = problem.initial()
    g, mean, square = np.empty_like(x), np.zeros_like(x), np.zeros_like(x)
    random = np.random.default_rng(0)
    for step in range(1, 251):  # Adam
        problem.gradient(x, random.integers(problem.samples, size=16), g)
        mean += 0.1 * (g - mean)
        square += 0.01 * (g * g - square)
        x -= 0.01 * mean / (1 - 0.9**step) / np.sqrt(square / (1 - 0.99**step) + 1e-12)
    # The first of ten bytes has no context. The last byte alone predicts 2 of 5.
    assert problem.evaluate([x])[0].accuracy >= 0.9


def test_evaluation_covers_all_positions(text_file: str) -> None:
    problem = Transformer(file=text_file, **SMALL)
    x = perturbed_model(problem)
    loss = problem.gradient(x, np.arange(problem.samples), np.empty_like(x))
    actual = problem.evaluate([x])[0]
    assert actual.loss == pytest.approx(loss, rel=1e-12)
    digits = np.array([int(digit) for digit in FIBONACCI])
    correct = [
        reference_logits(x, digits[at : at + 6], 4, 2).argmax(axis=1)
        == digits[at + 1 : at + 7]
        for at in range(6 * problem.samples, 6 * 333, 6)
    ]
    assert len(correct) == problem.held == 333 // 20
    assert actual.accuracy == pytest.approx(np.mean(correct), rel=1e-12)


def test_non_iid_shards_are_sections_of_the_text() -> None:
    problem = Transformer()
    shards = [
        Batches(problem, ranks=4, rank=rank, batch=8, shards_by="dirichlet", alpha=0.01)
        for rank in range(4)
    ]
    labels = cast(np.ndarray, problem.labels)
    assert np.bincount(labels).min() >= problem.samples // 10
    seen = [labels[[batches.indices(step) for step in range(50)]] for batches in shards]
    # With such a small alpha, nearly all of a chapter is on one rank.
    assert sum(len(np.unique(sections)) for sections in seen) < 20


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"width": 10, "heads": 4}, "multiple of heads = 4"),
        ({"length": 10**6}, "length is 1000000, but the text has .* lower length"),
        ({"file": "no.txt"}, "file is no.txt, which cannot be read: No such file"),
        ({"file": "."}, "file is ., which cannot be read"),
        ({"device": SimpleNamespace(kind="cuda")}, "runs only on the CPU"),
    ],
)
def test_rejects_invalid_settings(settings: Any, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        Transformer(**settings)

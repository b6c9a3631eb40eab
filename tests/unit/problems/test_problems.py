"""Contracts of all problems: gradients, memory, evaluation, divergence, bad input."""

import sys
import tracemalloc
from dataclasses import dataclass, field
from math import prod
from typing import Any, cast, get_args, get_origin

import numpy as np
import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import PROBLEMS, data, make, settings
from dsgd_bench.problems.classifier import EVALUATION_SAMPLES
from dsgd_bench.problems.logistic import Logistic
from dsgd_bench.problems.message import MessageProblem
from dsgd_bench.problems.mlp import MLP
from dsgd_bench.problems.quadratic import Quadratic
from dsgd_bench.problems.softmax import Softmax
from dsgd_bench.problems.transformer import Transformer
from dsgd_bench.spec.trial import ProblemSpec

SMALL = {"data": "generated", "samples": 60, "features": 7, "classes": 4}

TWO_CLASSES = {"data": "generated", "samples": 60, "features": 7}

SIZES: dict[str, dict[str, Any]] = {
    "logistic": TWO_CLASSES,
    "softmax": SMALL,
    "mlp": SMALL,
    "lenet": {"data": "digits"},
    "resnet20": {"samples": 12, "classes": 3},
    "transformer": {"file": __file__, "width": 8, "layers": 1},
    "quadratic": {"dimension": 9, "samples": 60},
    "message": {"dimension": 9, "samples": 60},
    "torch": SMALL,
}
"""Kind -> settings of a small problem."""

KINDS = [kind for kind in PROBLEMS if kind != "torch"]
"""The remaining kind runs the same tests in test_torch_contracts.py."""


@dataclass(frozen=True)
class RawProblemSpec:
    kind: str
    dtype: str = "float32"
    settings: dict[str, Any] = field(default_factory=dict)


def small_problem(kind: str, dtype: Any = "float64", **overrides: Any) -> Any:
    return make(
        ProblemSpec(kind, dtype=dtype, settings={**SIZES[kind], **overrides}), seed=3
    )


DIFFERENTIABLE = [
    pytest.param("logistic", {"regularization": 0.0}, id="logistic"),
    pytest.param("logistic", {"regularization": 0.5}, id="logistic, regularized"),
    pytest.param("softmax", {}, id="softmax"),
    pytest.param("softmax", {"regularization": 0.5}, id="softmax, regularized"),
    pytest.param("mlp", {"hidden": (8,), "regularization": 0.1}, id="mlp, one layer"),
    pytest.param("mlp", {"hidden": (6, 5)}, id="mlp, two layers"),
    pytest.param("quadratic", {"conditioning": 20.0}, id="quadratic"),
]


@pytest.mark.parametrize(("kind", "overrides"), DIFFERENTIABLE)
def test_gradient_matches_finite_differences(
    kind: str, overrides: dict[str, Any]
) -> None:
    problem = small_problem(kind, **overrides)
    random = np.random.default_rng(0)
    x = problem.initial() + 0.3 * random.standard_normal(problem.dimension)
    batch = random.integers(problem.samples, size=12)
    g = np.full_like(x, np.nan)
    unused = np.empty_like(x)
    problem.gradient(x, batch, g)
    h = 1e-5
    slope = np.empty_like(x)
    for d in range(problem.dimension):
        forward, backward = x.copy(), x.copy()
        forward[d] += h
        backward[d] -= h
        loss_change = problem.gradient(forward, batch, unused)
        loss_change -= problem.gradient(backward, batch, unused)
        slope[d] = loss_change / (2 * h)
    assert np.linalg.norm(g - slope) < 1e-6 * np.linalg.norm(slope)
    assert np.linalg.norm(slope) > 1e-3


@pytest.mark.parametrize(("kind", "overrides"), DIFFERENTIABLE)
def test_batch_gradient_is_mean_of_sub_batches(
    kind: str, overrides: dict[str, Any]
) -> None:
    problem = small_problem(kind, **overrides)
    x = problem.initial() + 0.1
    whole, part = np.empty_like(x), np.empty_like(x)
    loss = problem.gradient(x, np.arange(40), whole)
    losses, parts = [], np.zeros_like(x)
    for start in range(0, 40, 10):
        losses.append(problem.gradient(x, np.arange(start, start + 10), part))
        parts += part / 4
    np.testing.assert_allclose(whole, parts, rtol=0, atol=1e-13)
    assert loss == pytest.approx(np.mean(losses), rel=1e-13)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.slow
def test_batched_evaluation_matches_separate_evaluation(kind: str) -> None:
    problem = small_problem(kind)
    first = problem.initial()
    models = [first, first + 0.1, first - 0.2]
    for sample in (0, 9):
        batched = problem.evaluate(models, sample)
        separate = [problem.evaluate([x], sample)[0] for x in models]
        assert str(batched) == str(separate)  # equal, NaN included


@pytest.mark.parametrize("kind", ["logistic", "softmax", "mlp"])
def test_subsample_loss_is_within_standard_error(kind: str) -> None:
    problem = small_problem(kind, samples=3000)
    x = problem.initial() + np.random.default_rng(0).normal(size=problem.dimension)
    (exact,), (actual,) = problem.evaluate([x]), problem.evaluate([x], 1000)
    assert exact.error == 0.0
    assert 0.0 < abs(actual.loss - exact.loss) < 4 * actual.error < 0.5 * exact.loss
    assert actual.accuracy == exact.accuracy


@pytest.mark.parametrize(("kind", "overrides"), DIFFERENTIABLE)
def test_evaluation_and_full_gradient_agree_on_loss(
    kind: str, overrides: dict[str, Any]
) -> None:
    problem = small_problem(kind, **overrides)
    x = problem.initial() + 0.1
    loss = problem.gradient(x, np.arange(problem.samples), np.empty_like(x))
    assert problem.evaluate([x])[0].loss == pytest.approx(loss, rel=1e-12)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("dtype", ["float32", "float64"])
def test_initial_model_is_reproducible_and_a_copy(kind: str, dtype: str) -> None:
    single, other = small_problem(kind, dtype), small_problem(kind, dtype)
    x, y = single.initial(), other.initial()
    assert x.shape == (single.dimension,)
    assert x.dtype == single.dtype == np.dtype(dtype)
    np.testing.assert_array_equal(x, y)
    x += 1
    np.testing.assert_array_equal(single.initial(), y)


def test_seed_changes_initial_model_but_not_digits() -> None:
    single, other = MLP(hidden=(5,), seed=0), MLP(hidden=(5,), seed=1)
    assert not np.array_equal(single.initial(), other.initial())
    x, g, h = single.initial(), other.initial(), other.initial()
    batch = np.arange(20)
    assert single.gradient(x, batch, g) == other.gradient(x, batch, h)
    np.testing.assert_array_equal(g, h)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.slow
def test_gradient_does_not_modify_model_or_batch(kind: str) -> None:
    problem = small_problem(kind)
    x = problem.initial() + 0.2
    batch = np.arange(5)
    x.setflags(write=False)
    batch.setflags(write=False)
    before = problem.evaluate([x])[0]
    problem.gradient(x, batch, np.zeros_like(x))
    after = problem.evaluate([x])[0]
    np.testing.assert_equal(
        (after.loss, after.accuracy), (before.loss, before.accuracy)
    )


LARGE = [
    pytest.param(
        lambda: Logistic(data="generated", samples=32, features=400_000),
        id="logistic",
    ),
    pytest.param(
        lambda: Softmax(data="generated", samples=200, features=5000, classes=100),
        id="softmax",
    ),
    pytest.param(
        lambda: MLP(data="generated", samples=200, features=2000, hidden=(200, 300)),
        id="mlp",
    ),
    pytest.param(lambda: Transformer(length=16, width=128), id="transformer"),
    pytest.param(lambda: Quadratic(dimension=400_000, samples=10), id="quadratic"),
    pytest.param(lambda: MessageProblem(dimension=400_000), id="message"),
]


@pytest.mark.parametrize("build", LARGE)
@pytest.mark.slow
def test_gradient_allocates_no_large_arrays(build: Any) -> None:
    problem = build()
    x = problem.initial()
    g = np.zeros_like(x)
    # A batch of 32 inputs takes at least 250 kB here, a model at least 1.6 MB.
    batch = np.arange(32) % min(problem.samples, 200)
    problem.gradient(x, batch, g)
    tracemalloc.start()
    for _ in range(10):
        problem.gradient(x, batch, g)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert x.nbytes >= 1_600_000
    assert peak < 50_000


@pytest.mark.parametrize("kind", KINDS)
def test_shapes_cover_the_model(kind: str) -> None:
    problem = small_problem(kind)
    assert sum(map(prod, problem.shapes)) == problem.dimension


def test_shapes_list_weights_and_biases() -> None:
    assert small_problem("mlp", hidden=(5,)).shapes == ((7, 5), (5,), (5, 4), (4,))
    # each row is one output feature map of a convolution
    assert small_problem("lenet").shapes[:4] == ((6, 25), (6,), (16, 150), (16,))


def test_minimum_is_at_solution() -> None:
    problem = small_problem("quadratic", spread=2.0)
    solution = problem.solution()
    g = np.empty_like(solution)
    loss = problem.gradient(solution, np.arange(problem.samples), g)
    assert np.abs(g).max() < 1e-14
    assert loss == pytest.approx(problem.optimum, rel=1e-13)
    assert problem.evaluate([solution])[0].loss == problem.optimum
    assert problem.evaluate([solution + 0.1])[0].loss > problem.optimum


def test_zero_spread_gives_exact_gradients_and_zero_optimum() -> None:
    problem = small_problem("quadratic", spread=0.0)
    x = problem.initial()
    g, h = np.empty_like(x), np.empty_like(x)
    problem.gradient(x, np.array([0, 1]), g)
    problem.gradient(x, np.array([7]), h)
    np.testing.assert_allclose(g, h, rtol=1e-14)
    assert problem.optimum == pytest.approx(0.0, abs=1e-25)


def test_curvatures_span_condition_number() -> None:
    problem = small_problem("quadratic", conditioning=50.0)
    m = problem.solution()
    g = np.empty_like(m)
    problem.gradient(m + 1.0, np.arange(problem.samples), g)
    assert g.max() == pytest.approx(1.0)
    assert g.max() / g.min() == pytest.approx(50.0)


def test_evaluation_matches_formula() -> None:
    problem = Softmax(dtype="float64", regularization=0.01)
    known = data.load_digits(np.dtype(np.float64))
    x = 0.1 * np.random.default_rng(1).standard_normal(problem.dimension)
    W, b = x[:640].reshape(64, 10), x[640:]
    scores = known.inputs @ W + b
    log_p = scores - np.log(np.exp(scores).sum(axis=1, keepdims=True))
    loss = -log_p[np.arange(len(scores)), known.labels].mean() + 0.005 * x @ x
    predictions = (known.held_inputs @ W + b).argmax(axis=1)
    evaluation = problem.evaluate([x])[0]
    assert evaluation.loss == pytest.approx(loss, rel=1e-12)
    assert evaluation.accuracy == (predictions == known.held_labels).mean()


def test_zero_model_has_loss_log_classes() -> None:
    problem = Softmax()
    assert problem.evaluate([problem.initial()])[0].loss == pytest.approx(np.log(10))


def test_chunked_evaluation_counts_every_sample_once() -> None:
    samples = 2 * EVALUATION_SAMPLES + 100
    problem = MLP(
        data="generated", samples=samples, features=3, hidden=(4,), dtype="float64"
    )
    x = problem.initial()
    loss = problem.gradient(x, np.arange(samples), np.empty_like(x))
    assert problem.evaluate([x])[0].loss == pytest.approx(loss, rel=1e-12)


@pytest.mark.parametrize(
    ("build", "lr", "steps", "accuracy"),
    # even vs. odd digits: a linear model reaches about 90 % accuracy
    [(Softmax, 0.5, 200, 0.9), (MLP, 0.3, 200, 0.9), (Logistic, 0.5, 400, 0.85)],
)
def test_gradient_descent_learns_the_digits(
    build: Any, lr: float, steps: int, accuracy: float
) -> None:
    problem = build()
    x = problem.initial()
    g = np.empty_like(x)
    all_indices = np.arange(problem.samples)
    for _ in range(steps):
        problem.gradient(x, all_indices, g)
        x -= lr * g
    assert problem.evaluate([x])[0].accuracy > accuracy


def test_generated_data_is_learnable_but_not_separable() -> None:
    problem = Softmax(data="generated", samples=2000, features=50)
    x = problem.initial()
    g = np.empty_like(x)
    for _ in range(100):
        problem.gradient(x, np.arange(2000), g)
        x -= 0.5 * g
    assert 0.7 < problem.evaluate([x])[0].accuracy < 1.0


def test_large_logits_do_not_overflow() -> None:
    problem = Softmax(regularization=0.0)
    x = np.full(problem.dimension, 3e4, np.float32)
    g = np.empty_like(x)
    # All logits are equal, however large, so the loss is that of a uniform guess.
    assert problem.gradient(x, np.arange(32), g) == pytest.approx(np.log(10), rel=1e-3)
    assert np.isfinite(g).all()


@pytest.mark.parametrize(
    "kind", ["logistic", "softmax", "mlp", "transformer", "quadratic"]
)
@pytest.mark.parametrize("value", [3e38, -np.inf, np.nan])
def test_diverged_model_has_non_finite_loss_without_warning(
    kind: str, value: float
) -> None:
    problem = small_problem(kind, "float32")
    x = np.full(problem.dimension, value, np.float32)
    with np.errstate(all="ignore"):
        loss = problem.gradient(x, np.arange(10), np.empty_like(x))
    with np.errstate(all="raise"):
        evaluation = problem.evaluate([x])[0]
    assert not np.isfinite(loss)
    if kind != "quadratic" or value != 3e38:  # in double precision: still finite
        assert not np.isfinite(evaluation.loss)


def test_gradient_leaves_output_untouched() -> None:
    problem = MessageProblem(dimension=10)
    g = np.zeros(10, np.float32)
    assert problem.gradient(problem.initial(), np.arange(4), g) == 0.0
    assert not g.any()
    evaluation = problem.evaluate([problem.initial()])[0]
    assert evaluation.loss == 0.0
    assert np.isnan(evaluation.accuracy)


@pytest.mark.parametrize("batch", [1, 2, 7])
@pytest.mark.parametrize("kind", ["logistic", "softmax", "mlp", "quadratic"])
def test_loss_is_unaffected_by_ready_callback(kind: str, batch: int) -> None:
    problem = small_problem(kind, "float64")
    x = np.full(problem.dimension, 0.1)
    g, indices = np.empty_like(x), np.arange(batch)

    def send(part: slice) -> None:
        g[part] = np.nan  # as during an in-progress all-reduce

    expected = problem.gradient(x, indices, g)
    assert np.isfinite(expected)
    assert problem.gradient(x, indices, g, send) == expected


def test_reports_layers_last_to_first() -> None:
    parts: list[slice] = []
    problem = MessageProblem(dimension=10, layers=3)
    g = np.zeros(10, np.float32)
    problem.gradient(problem.initial(), np.arange(4), g, parts.append)
    assert parts == [slice(6, 10), slice(3, 6), slice(0, 3)]
    with pytest.raises(ConfigError, match="layers is 11, but the model has 10"):
        MessageProblem(dimension=10, layers=11)


def test_digits_are_split_without_overlap_and_scaled() -> None:
    known = data.load_digits(np.dtype(np.float32))
    assert known.inputs.shape == (1536, 64)
    assert known.held_inputs.shape == (261, 64)
    assert (known.inputs.min(), known.inputs.max()) == (0.0, 1.0)
    counts = np.bincount(np.concatenate([known.labels, known.held_labels]))
    # The class counts from the data set's documentation.
    assert counts.tolist() == [178, 182, 177, 183, 181, 182, 181, 179, 174, 180]


def test_reports_missing_scikit_learn(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(sys.modules, "sklearn.datasets", None)
    with pytest.raises(ConfigError, match=r"pip install 'dsgd-bench\[data\]'$"):
        Softmax(file="some.svm")


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (
            ProblemSpec("sofmax"),
            r"\(did you mean 'softmax'\?\); use one of: logistic, softmax, mlp",
        ),
        (ProblemSpec("mlp", settings={"hiden": 3}), "'hiden'.*did you mean 'hidden'"),
        (ProblemSpec("softmax", settings={"seed": 3}), "no setting 'seed'"),
        (ProblemSpec("softmax", dtype=cast(Any, "float16")), "float32, float64"),
        (ProblemSpec("softmax", settings={"data": "digit"}), "digits, generated"),
        (ProblemSpec("logistic", settings={"regularization": -1.0}), "regularization"),
        (ProblemSpec("logistic", settings={"classes": 2}), "no setting 'classes'"),
        (ProblemSpec("softmax", settings={"samples": 7}), "data = 'generated'"),
        (
            ProblemSpec("softmax", settings={**SMALL, "classes": 1}),
            "classes.*at least 2",
        ),
        (ProblemSpec("mlp", settings={"hidden": [4, 0]}), "hidden.*at least 1"),
        (ProblemSpec("mlp", settings={"regularization": -1.0}), "regularization"),
        (ProblemSpec("quadratic", settings={"conditioning": 0.5}), "conditioning"),
        (ProblemSpec("message", settings={"dimension": 0}), "dimension"),
    ],
)
def test_rejects_invalid_settings(spec: ProblemSpec, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        make(spec, seed=0)


def test_settings_are_read_from_the_constructor() -> None:
    defaults = {name: default for name, (_, default) in settings("message").items()}
    assert defaults == {"dimension": 1_000_000, "samples": 65536, "layers": 1}
    kind, default = settings("mlp")["hidden"]
    assert (get_origin(get_args(kind)[0]), default) == (tuple, (64,))

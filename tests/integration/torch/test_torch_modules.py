"""Problems defined by a PyTorch module: behavior beyond the general contracts."""

import os
import subprocess
import sys
from typing import Any

import numpy as np
import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import make
from dsgd_bench.problems.mlp import MLP
from dsgd_bench.spec.trial import ProblemSpec

SKIP_REASON = "PyTorch is an extra of its own, [torch], and not installed here"

SMALL: dict[str, Any] = {
    "data": "generated",
    "samples": 60,
    "features": 12,
    "classes": 4,
}

MODULES = '''
import random

import numpy as np
import torch
from torch import nn


class Smooth(nn.Module):
    """Convolution, batch norm and a loss without kinks: differences are exact."""

    def __init__(self, shape, classes):
        super().__init__()
        self.one = nn.Conv2d(shape[0], 3, 2)
        self.norm = nn.BatchNorm2d(3)
        self.two = nn.LazyLinear(classes)
        self.two(torch.zeros(1, 3 * (shape[1] - 1) * (shape[2] - 1)))

    def forward(self, images):
        return self.two(torch.tanh(self.norm(self.one(images))).flatten(1))


def dropped(shape, classes):
    return nn.Sequential(
        nn.Linear(shape[0], 30), nn.Dropout(0.5), nn.Linear(30, classes)
    )


def normed(shape, classes):
    return nn.Sequential(
        nn.Linear(shape[0], 9), nn.BatchNorm1d(9), nn.ReLU(), nn.Linear(9, classes)
    )


def tied(classes):
    class Tied(nn.Module):
        def __init__(self):
            super().__init__()
            self.one = nn.Linear(12, 12, bias=False)
            self.two = nn.Linear(12, 12, bias=False)
            self.two.weight = self.one.weight
            self.unused = nn.Parameter(torch.ones(3))
            self.frozen = nn.Parameter(torch.ones(5), requires_grad=False)

        def forward(self, inputs):
            return self.two(torch.tanh(self.one(inputs)))

    return Tied()


def drawn_by_others(shape, classes):
    module = nn.Linear(shape[0], classes)
    with torch.no_grad():
        module.weight.fill_(random.random())
        module.bias.fill_(float(np.random.random()))
    return module


def fails(shape):
    raise RuntimeError("there is no such layer")


def no_module():
    return 7


def no_parameters():
    return nn.Flatten()


def complex_ones():
    return nn.Linear(12, 4, dtype=torch.complex64)


def elsewhere():
    return nn.Linear(12, 4, device="meta")


def lazy():
    return nn.LazyLinear(4)


def no_scores():
    return nn.Sequential(nn.Linear(12, 3), nn.Flatten(0))


def too_few_scores():
    return nn.Linear(12, 3)


number = 7
'''


def torch_spec(settings: dict[str, Any], dtype: Any = "float64") -> ProblemSpec:
    return ProblemSpec("torch", dtype=dtype, settings=settings)


@pytest.fixture(scope="module")
def modules(tmp_path_factory: pytest.TempPathFactory) -> str:
    path = tmp_path_factory.mktemp("modules") / "modules.py"
    path.write_text(MODULES)
    return str(path)


@pytest.fixture
def problem(modules: str) -> Any:
    """Return a function that builds a problem from a module in the source above."""
    pytest.importorskip("torch", reason=SKIP_REASON)

    def build(
        name: str, dtype: str = "float64", seed: int = 3, **overrides: Any
    ) -> Any:
        own = name if name in ("mlp", "resnet20") else f"{modules}:{name}"
        return make(torch_spec({**SMALL, "module": own, **overrides}, dtype), seed)

    return build


def test_gradient_matches_finite_differences(problem: Any) -> None:
    smooth = problem("Smooth", shape=(1, 3, 4))
    random = np.random.default_rng(0)
    x = smooth.initial() + 0.1 * random.standard_normal(smooth.dimension)
    batch = random.integers(smooth.samples, size=12)
    g, unused = np.full_like(x, np.nan), np.empty_like(x)
    smooth.gradient(x, batch, g)
    slope = np.empty_like(x)
    h = 1e-5  # h^2 and the loss's rounding error divided by h are both about 1e-11
    for d in range(smooth.dimension):
        forward, backward = x.copy(), x.copy()
        forward[d] += h
        backward[d] -= h
        loss_change = smooth.gradient(forward, batch, unused)
        slope[d] = (loss_change - smooth.gradient(backward, batch, unused)) / (2 * h)
    assert np.linalg.norm(g - slope) < 1e-7 * np.linalg.norm(slope)
    assert np.linalg.norm(slope) > 1e-3


@pytest.mark.parametrize(
    ("dtype", "tolerance"), [("float64", 1e-12), ("float32", 1e-5)]
)
def test_mlp_module_matches_native_mlp(
    problem: Any, dtype: str, tolerance: float
) -> None:
    """Two independent implementations agree up to rounding error."""
    pytorch = problem("mlp", dtype)
    native = MLP(**SMALL, hidden=(64,), regularization=0.0, seed=3, dtype=dtype)
    x = pytorch.initial()
    transposed = to_native_layout(x)
    batch = np.arange(20)
    g, h = np.empty_like(x), np.empty_like(x)
    loss = pytorch.gradient(x, batch, g)
    assert native.gradient(transposed, batch, h) == pytest.approx(loss, rel=tolerance)
    difference = np.linalg.norm(to_native_layout(g) - h)
    assert difference < tolerance * np.linalg.norm(h)
    evaluated, expected = pytorch.evaluate([x])[0], native.evaluate([transposed])[0]
    assert evaluated.loss == pytest.approx(expected.loss, rel=tolerance)
    assert evaluated.accuracy == expected.accuracy


def to_native_layout(x: Any) -> Any:
    """Return the PyTorch MLP's vector with its matrices transposed to (in, out)."""
    parts, start = [], 0
    for n, m in ((12, 64), (64, 4)):
        parts.append(x[start : start + n * m].reshape(m, n).T.ravel())
        start += n * m
        parts.append(x[start : start + m])
        start += m
    return np.concatenate(parts)


def test_parameters_and_gradients_alias_flat_vectors(problem: Any) -> None:
    mlp = problem("mlp")
    x, g = mlp.initial(), np.empty(mlp.dimension)
    mlp.gradient(x, np.arange(5), g)
    trained = list(mlp._module.parameters())
    start = 0
    for parameter in trained:
        part = slice(start, start + parameter.numel())
        for vector, tensor in ((x, parameter.data), (g, parameter.grad)):
            assert tensor.data_ptr() == vector[part].ctypes.data
        start = part.stop
    assert start == mlp.dimension
    x += 1  # NumPy and torch share the memory
    assert np.array_equal(trained[0].detach().numpy().ravel(), x[: trained[0].numel()])
    trained[0].grad.fill_(7.0)
    assert np.all(g[: trained[0].numel()] == 7.0)


def test_alternating_vectors_are_rebound(problem: Any) -> None:
    """Use more vectors than the view cache holds, so evicted views are rebuilt."""
    mlp = problem("mlp")
    batch = np.arange(5)
    models = [mlp.initial() + k for k in range(12)]
    expected = []
    for x in models:
        expected.append(np.empty_like(x))
        mlp.gradient(x, batch, expected[-1])
    for _ in range(2):
        for x, correct in zip(models, expected, strict=True):
            g = np.full_like(x, np.nan)
            mlp.gradient(x, batch, g)
            assert np.array_equal(g, correct)


def test_accepts_read_only_model(problem: Any) -> None:
    mlp = problem("mlp")
    x, g = mlp.initial(), np.empty(mlp.dimension)
    loss = mlp.gradient(x, np.arange(5), g)
    fixed = x.copy()
    fixed.setflags(write=False)
    assert mlp.gradient(fixed, np.arange(5), g) == loss


def test_tied_parameters_count_once_and_frozen_are_excluded(problem: Any) -> None:
    tied = problem("tied")
    assert tied.dimension == 12 * 12 + 3
    g = np.full(tied.dimension, np.nan)
    parts: list[slice] = []
    tied.gradient(tied.initial(), np.arange(5), g, ready=parts.append)
    unused = slice(0, 3)  # torch lists a module's own parameters before its layers'
    assert np.all(g[unused] == 0)
    assert np.all(np.isfinite(g))
    assert np.any(g[3:] != 0)
    assert parts == [slice(3, 147), unused]


def test_ready_slices_are_final_and_last_to_first(
    problem: Any,
) -> None:
    mlp = problem("mlp")
    x, g = mlp.initial(), np.full(mlp.dimension, np.nan)
    reported: list[tuple[slice, Any]] = []
    mlp.gradient(
        x, np.arange(9), g, ready=lambda part: reported.append((part, g[part].copy()))
    )
    assert sum(part.stop - part.start for part, _ in reported) == mlp.dimension
    assert all(np.array_equal(values, g[part]) for part, values in reported)
    ends = [mlp.dimension, *(part.start for part, _ in reported)]
    assert ends == [*(part.stop for part, _ in reported), 0], (
        "from the end to the start"
    )
    assert reported[0][0].start >= mlp.dimension - (64 * 4 + 4), (
        "the last layer at first"
    )
    assert len(reported) > 1
    count = len(reported)
    again = np.empty_like(g)
    mlp.gradient(x, np.arange(9), again)
    assert np.array_equal(again, g)
    assert len(reported) == count, "nobody asked this time"


def test_random_module_is_deterministic_per_batch(problem: Any) -> None:
    dropped = problem("dropped")
    x = dropped.initial()
    first, other, again = (np.empty_like(x) for _ in range(3))
    dropped.gradient(x, np.arange(9), first)
    dropped.gradient(x, np.arange(9)[::-1].copy(), other)
    dropped.gradient(x, np.arange(9), again)
    assert np.array_equal(first, again)
    assert not np.allclose(first, other), "the mean does not know the order otherwise"
    one, two = dropped.evaluate([x])[0], problem("dropped").evaluate([x])[0]
    assert (one.loss, one.accuracy) == (two.loss, two.accuracy)


def test_evaluation_is_independent_of_training_history(problem: Any) -> None:
    """Running statistics are re-estimated for the model being evaluated."""
    normed, fresh = problem("normed"), problem("normed")
    x = normed.initial() + 0.3
    g = np.empty_like(x)
    for k in range(5):
        normed.gradient(normed.initial() * k, np.arange(20), g)
    used, unused = normed.evaluate([x])[0], fresh.evaluate([x])[0]
    assert (used.loss, used.accuracy) == (unused.loss, unused.accuracy)
    # 60 samples are one chunk, so evaluation sees the same batch as training; a chunk's
    # variance divides by n - 1, whereas training divides by n
    whole = normed.gradient(x, np.arange(60), g)
    assert used.loss == pytest.approx(whole, rel=0.05)


@pytest.mark.parametrize("name", ["mlp", "drawn_by_others"])
def test_initial_model_depends_on_seed(problem: Any, name: str) -> None:
    one = problem(name, "float32").initial()
    np.testing.assert_array_equal(one, problem(name, "float32").initial())
    assert not np.array_equal(one, problem(name, "float32", seed=4).initial())


def test_resnet20_parameter_count_matches_paper(problem: Any) -> None:
    """ResNet-20 has 0.27 million parameters (He et al. 2016, table 6).

    For 32 x 32 x 3 inputs and ten classes, convolutions have 432 + 3 * 2 * (2304 + 9216
    + 36864), less half of the first convolution of each wider stage; batch norms have 2
    * (7 * 16 + 6 * 32 + 6 * 64), and the last layer has 650.
    """
    resnet = problem("resnet20", shape=(3, 32, 32), features=3072, classes=10)
    convolutions = 432 + 6 * 2304 + (4608 + 5 * 9216) + (18432 + 5 * 36864)
    assert resnet.dimension == convolutions + 2 * (7 * 16 + 6 * 32 + 6 * 64) + 650
    x = resnet.initial()
    g = np.full_like(x, np.nan)
    # at the start all classes are about equally likely: the loss is near log 10
    assert resnet.gradient(x, np.arange(4), g) == pytest.approx(np.log(10), abs=1)
    assert np.all(np.isfinite(g))


INVALID_MODULES = [
    ("fails", {}, "RuntimeError: there is no such layer"),
    ("no_module", {}, "returns a int"),
    ("no_parameters", {}, "no parameters to train"),
    ("complex_ones", {}, "complex64"),
    ("elsewhere", {}, "is on the meta device"),
    ("lazy", {}, "is uninitialized"),
    ("no_scores", {}, r"must return logits of shape \(2, 4\)"),
    ("too_few_scores", {}, r"returns shape \(2, 3\) for 2"),
    ("dropped", {"shape": (3, 4)}, r"fails on samples of shape \(3, 4\)"),
    ("dropped", {"shape": (3, 5)}, "a sample has 12 values"),
    ("nothing_like_it", {}, "does not define nothing_like_it"),
    ("number", {}, "which is a int"),
]


@pytest.mark.parametrize(("name", "overrides", "reason"), INVALID_MODULES)
def test_rejects_unusable_module(
    problem: Any, name: str, overrides: dict[str, Any], reason: str
) -> None:
    with pytest.raises(ConfigError, match=reason) as raised:
        problem(name, **overrides)
    assert "\n" not in str(raised.value)


@pytest.mark.parametrize(
    ("module", "reason"),
    [
        ("resnet", "use one of: mlp, lenet, resnet20"),
        ("nowhere.py:build", "there is no file nowhere.py in"),
        ("no_such_package:build", "there is no module no_such_package"),
        ("json.decoder:NaN", "which is a float"),
    ],
)
def test_rejects_unknown_module(module: str, reason: str) -> None:
    pytest.importorskip("torch", reason=SKIP_REASON)
    with pytest.raises(ConfigError, match=reason):
        make(torch_spec({**SMALL, "module": module}), seed=0)


def test_reports_error_of_module_file(tmp_path: Any) -> None:
    pytest.importorskip("torch", reason=SKIP_REASON)
    path = tmp_path / "broken.py"
    path.write_text("import torchvision_of_the_future\n")
    with pytest.raises(ConfigError, match="torchvision_of_the_future"):
        make(torch_spec({**SMALL, "module": f"{path}:net"}), seed=0)


def run_python(code: str, **environment: str) -> str:
    process = subprocess.run(
        [sys.executable, "-W", "error", "-c", code],
        check=False,
        capture_output=True,
        text=True,
        env={**os.environ, **environment},
    )
    assert not process.stderr
    return process.stdout


def test_missing_torch_names_the_extra() -> None:
    message = run_python(
        "import sys; sys.modules['torch'] = None\n"
        "from dsgd_bench.errors import ConfigError\n"
        "from dsgd_bench.problems import PROBLEMS\n"
        "try: PROBLEMS['torch']()\n"
        "except ConfigError as error: print(error)\n"
    )
    assert "pip install torch" in message
    assert message.count("\n") == 1


def test_torch_uses_the_ranks_thread_count() -> None:
    pytest.importorskip("torch", reason=SKIP_REASON)
    code = (
        "from dsgd_bench.problems import PROBLEMS; import sys\n"
        "assert 'torch' not in sys.modules\n"
        "PROBLEMS['torch']()\n"
        "print(sys.modules['torch'].get_num_threads())\n"
    )
    threads = dict.fromkeys(("OMP_NUM_THREADS", "MKL_NUM_THREADS"), "1")
    assert run_python(code, **threads) == "1\n"

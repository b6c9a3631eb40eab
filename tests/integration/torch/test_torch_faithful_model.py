"""A trial trains a workload as plain PyTorch does, or names what prevents that."""

import numpy as np
import pytest

from dsgd_bench import problems
from dsgd_bench.config import read_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.study.plan import estimate_cost

torch = pytest.importorskip("torch", reason="PyTorch is not installed")

pytestmark = pytest.mark.slow

BATCH, EVALUATION_BATCH = 6, 8

WORKLOAD = """
import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.checkpoint import checkpoint
from torch.utils.data import TensorDataset

class Model(nn.Module):
    def __init__(self):
        super().__init__()
        self.scale = nn.Parameter(torch.ones(()))
        self.layer, self.sizes = nn.Linear(3, 3), []
        {build}

    def forward(self, x, y):
        self.sizes.append(len(x))
        {forward}
        return F.cross_entropy(self.scale * self.layer(x), y)

    def train(self, mode=True):
        {train}
        return super().train(mode)

def make():
    train = TensorDataset(torch.randn(48, 3), torch.arange(48) % 3)
    return dict(model=Model(), train=train, evaluation_batch={evaluation_batch})
"""

TWO_TENSORS = """
import torch

class Model(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.parts = torch.nn.ParameterList(map(torch.ones, {sizes}))

    def forward(self, x):
        return (x.mean() - self.parts[0].mean() - self.parts[1].mean()) ** 2

def make():
    return dict(model=Model(), train=[*torch.ones(8, 1)])
"""

FROZEN = "self.teacher = nn.Parameter(torch.ones(3), requires_grad=False)"


@pytest.fixture
def make(tmp_path):
    """Return a function that builds the workload with some more lines of code."""

    def make(build="", forward="", train="", dtype="float32"):
        file = tmp_path / "model.py"
        source = WORKLOAD.format(
            build=build, forward=forward, train=train, evaluation_batch=EVALUATION_BATCH
        )
        file.write_text(source + f"# {file}")
        problem = {"kind": "torch", "batch": BATCH, "workload": f"{file}:make"}
        tables = {
            "study": {"ranks": 1, "budget": {"steps": 3}},
            "algorithm": {"kind": "allreduce"},
            "problem": problem | {"dtype": dtype},
        }
        return problems.make_for(read_study(tables).trials[0])

    return make


def train_and_evaluate(problem, steps=2):
    """Return the batch sizes of the passes of an evaluation after some steps."""
    x = problem.initial()
    gradient = np.zeros_like(x)
    for _ in range(steps):
        problem.gradient(x, np.arange(BATCH), gradient)
        x -= 0.1 * gradient
    problem.module.sizes.clear()
    assert np.isfinite(problem.evaluate([x])[0].loss)
    return problem.module.sizes


@pytest.mark.parametrize("offset", [0, 1, 3])
def test_parameters_are_aligned_and_follow_the_vector(make, offset):
    problem = make(
        forward="assert not any(p.data_ptr() % 16 for p in self.parameters())"
    )
    assert problem.dimension == 1 + 9 + 3
    x, gradient = np.zeros(13 + offset, np.float32)[offset:], np.zeros(13, np.float32)
    inputs, labels = problem._task.train.dataset[:BATCH]
    for seed in range(2):
        x[:] = np.random.default_rng(seed).normal(size=13)
        problem.gradient(x, np.arange(BATCH), gradient)
        plain = torch.tensor(x, requires_grad=True)
        scores = plain[0] * (inputs @ plain[1:10].view(3, 3).T + plain[10:])
        torch.nn.functional.cross_entropy(scores, labels).backward()
        np.testing.assert_allclose(gradient, plain.grad, atol=1e-5)
    train_and_evaluate(problem)


@pytest.mark.parametrize("device", ["cpu", "cuda"])
def test_the_plan_counts_the_aligned_copies(tmp_path, device):
    """Two models have the same size, but one begins with a tensor of an odd size."""
    costs = []
    for sizes in (4, 2**18), (3, 2**18 + 1):
        file = tmp_path / f"first_of_{sizes[0]}.py"
        file.write_text(TWO_TENSORS.format(sizes=sizes))
        tables = {
            "study": {"ranks": 1, "budget": {"steps": 3}},
            "algorithm": {"kind": "allreduce"},
            "problem": {"kind": "torch", "batch": 2, "workload": f"{file}:make"},
            "compute": {"device": device, "precision": "float32"},
        }
        cost = estimate_cost(read_study(tables).trials[0])
        costs.append(np.array([cost.memory_per_rank, cost.gpu_memory]))
    copied = 4 * (2**18 + 1)
    assert [*costs[1] - costs[0]] == ([copied, 0] if device == "cpu" else [0, copied])


@pytest.mark.parametrize("reports", [False, True])
def test_a_large_gradient_is_written_once(make, monkeypatch, reports):
    """The scalar is zeroed and accumulated into; the others are large, one unused."""
    from torch.utils._python_dispatch import TorchDispatchMode
    from torch.utils._pytree import tree_leaves

    from dsgd_bench.problems.pytorch import memory

    gradient, writes = np.full(13 + 2, np.nan, np.float32), []

    class WriteRecorder(TorchDispatchMode):
        def __torch_dispatch__(self, operator, types, arguments=(), options=None):
            if operator._schema.is_mutable:
                for tensor in tree_leaves(arguments[0]):
                    if np.shares_memory(tensor.detach().numpy(), gradient):
                        writes.append(tensor.numel())
            return operator(*arguments, **options or {})

    monkeypatch.setattr(memory, "MIN_COPIED_ELEMENTS", 2)
    problem = make("self.unused = nn.Parameter(torch.ones(2))")
    x = problem.initial()
    with WriteRecorder():
        problem.gradient(x, np.arange(BATCH), gradient, id if reports else None)
    assert sorted(writes) == [1, 1, 2, 3, 9]
    plain = torch.tensor(x, requires_grad=True)
    inputs, labels = problem._task.train.dataset[:BATCH]
    scores = plain[0] * (inputs @ plain[3:12].view(3, 3).T + plain[12:])
    torch.nn.functional.cross_entropy(scores, labels).backward()
    np.testing.assert_allclose(gradient, plain.grad, atol=1e-6)


@pytest.mark.parametrize("reports", [False, True])
@pytest.mark.parametrize(
    "forward",
    [
        "x = x + self.table(y)",
        "x = x + self.table(y) + self.table.weight[0]",
        "self.zero_grad(); x = x + self.table(y)",
        "x = checkpoint(self.layer, self.layer(x + self.table(y)), use_reentrant=True)",
    ],
)
@pytest.mark.filterwarnings("ignore:None of the inputs have requires_grad")
def test_copied_gradients_equal_accumulated_ones(make, monkeypatch, forward, reports):
    from dsgd_bench.problems.pytorch import memory

    gradients = np.full((2, 13 + 9), np.nan, np.float32)
    for gradient, elements in zip(gradients, (100, 1), strict=True):
        monkeypatch.setattr(memory, "MIN_COPIED_ELEMENTS", elements)
        problem = make("self.table = nn.Embedding(3, 3, sparse=True)", forward)
        x = problem.initial()
        for _ in range(2):
            problem.gradient(x, np.arange(BATCH), gradient, id if reports else None)
    assert gradients.all()
    np.testing.assert_allclose(*gradients, atol=1e-6, equal_nan=False)


@pytest.mark.parametrize("dtype", ["float32", "float64"])
@pytest.mark.parametrize(
    "build",
    [
        "self.register_buffer('turn', torch.full((3,), 2j))",
        "self.turn = nn.Parameter(torch.full((3,), 2j).cdouble(), requires_grad=False)",
    ],
)
def test_complex_tensors_stay_complex(make, build, dtype):
    problem = make(build, "x = (x * self.turn).imag", dtype=dtype)
    assert problem.module.turn.tolist() == [2j] * 3
    assert problem.module.turn.real.dtype == getattr(torch, dtype)
    train_and_evaluate(problem)


@pytest.mark.parametrize(
    ("use", "passes"),
    [
        ("", 0),
        ("x = x - self.mean", 100),
        ("x = x * self.layer.bias[(x + self.mean).argmax(1), None]", 100),
        ("x = x + self.gate * self.mean", 100),
    ],
)
def test_only_a_buffer_that_the_loss_reads_is_estimated_at_the_batch(make, use, passes):
    build = (
        "self.register_buffer('mean', torch.zeros(3)); "
        "self.gate = nn.Parameter(torch.zeros(3))"
    )
    update = "if self.training: self.mean.lerp_(x.mean(0), 1e-3)"
    sizes = train_and_evaluate(make(build, f"{update}\n        {use}"))
    assert sizes == [2] + [BATCH] * passes + [EVALUATION_BATCH] * 6


def test_norm_layers_are_estimated_within_the_users_batches(make):
    problem = make("self.norm = nn.BatchNorm1d(3)", "x = self.norm(x)")
    assert train_and_evaluate(problem) == [2] + [BATCH] * 8 + [EVALUATION_BATCH] * 6


@pytest.mark.parametrize(
    "write",
    [
        "self.teacher.lerp_(self.layer.bias.detach(), 0.001)",
        "self.teacher.data = 0.999 * self.teacher.data",
        "self.teacher.data[1] += 1e-6",
    ],
)
def test_a_frozen_parameter_that_changes_is_named(make, write):
    with pytest.raises(ConfigError, match=r"parameter teacher .* is frozen, but"):
        make(FROZEN, f"if self.training: {write}")


def test_a_frozen_parameter_that_changes_late_is_named_in_the_evaluation(make):
    problem = make(FROZEN, "if len(self.sizes) == 80: self.teacher.data.mul_(2)")
    with pytest.raises(ConfigError, match=r"parameter teacher .* is frozen, but"):
        train_and_evaluate(problem, steps=80)


def test_a_frozen_parameter_may_change_with_the_mode(make):
    merge = "if mode != self.training: self.teacher.data += -0.3 if mode else 0.3001"
    problem = make(FROZEN, train=merge)
    problem.try_evaluation(0)
    assert train_and_evaluate(problem).copy() == train_and_evaluate(problem)


@pytest.mark.parametrize(
    ("build", "name"),
    [
        ("self.register_buffer('mask', {})", "buffer mask"),
        ("self.mask = nn.Parameter({}, requires_grad=False)", "parameter mask"),
        ("self.mask = {}", "attribute mask"),
    ],
)
def test_a_tensor_on_the_meta_device_is_named(make, build, name):
    with pytest.raises(ConfigError, match=f"{name} of .* is on the meta device"):
        make(build.format("torch.ones(3, 3, device='meta')"), "x = x @ self.mask.T")


def test_an_attribute_on_the_meta_device_is_harmless_if_no_value_is_read(make):
    build = "self.spare = torch.ones(3, device='meta')"
    assert train_and_evaluate(make(build, "x = x[:, : self.spare.shape[0]]"))


@pytest.mark.parametrize(
    "forward",
    [
        "if len(x) < 4: return torch.zeros(())",
        "x = x * self.__dict__.setdefault('cache', torch.ones(len(x), 1))",
        "assert len(x) == 6",
    ],
)
def test_a_model_that_works_at_the_users_batch_passes_the_probes(make, forward):
    assert train_and_evaluate(make(forward=forward))


def test_a_model_that_fails_at_every_size_is_reported_at_the_users_batch(make):
    for condition in ("True", "self.training"):
        with pytest.raises(ConfigError, match=r"model\(float32\[6, 3\]"):
            make(forward=f"assert not {condition}")


def test_a_compiled_model_is_compiled_only_for_the_users_batch(make):
    build = (
        "self.seen = []; "
        "backend = lambda graph, x: self.seen.append(len(x[0])) or graph; "
        "self.act = torch.compile(lambda x: x.tanh(), backend=backend, dynamic=False)"
    )
    problem = make(build, "x = self.act(x)")
    problem.try_evaluation(0)
    train_and_evaluate(problem)
    assert problem.module.seen == [BATCH]


@pytest.mark.parametrize(
    ("forward", "expected"),
    [("", False), ("x = x + F.embedding(y, self.table, sparse=True)", True)],
)
def test_sparse_gradients_are_noticed(make, forward, expected):
    problem = make("self.table = nn.Parameter(torch.ones(3, 3))", forward)
    assert problem.has_sparse_gradients == expected

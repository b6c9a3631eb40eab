"""Unusual PyTorch modules train as in a plain PyTorch loop, or are rejected by name."""

import random
import zlib

import numpy as np
import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import make
from dsgd_bench.spec.trial import ProblemSpec

torch = pytest.importorskip("torch", reason="PyTorch is an extra, and not installed")
nn = torch.nn
checkpoint = pytest.importorskip("torch.utils.checkpoint", reason="as above").checkpoint
cross_entropy = nn.functional.cross_entropy

pytestmark = [
    pytest.mark.filterwarnings("ignore:None of the inputs have requires_grad"),
    pytest.mark.filterwarnings("ignore:.*is deprecated"),
]

SEED, LR, STEPS, WIDTH, CLASSES = 3, 0.3, 8, 12, 4
DATA = {"data": "generated", "samples": 60, "features": WIDTH, "classes": CLASSES}


class Plain(nn.Module):
    """Three layers; subclasses replace the middle one or the way it is applied."""

    def __init__(self):
        super().__init__()
        self.first = nn.Linear(WIDTH, WIDTH)
        self.middle = self.make_middle()
        self.last = nn.Linear(WIDTH, CLASSES)

    def make_middle(self):
        return nn.Linear(WIDTH, WIDTH)

    def apply_middle(self, h):
        return self.middle(h)

    def forward(self, x):
        return self.last(self.apply_middle(self.first(x).tanh()).tanh())


class DataReassigned(Plain):
    cap = 1000.0

    def apply_middle(self, h):
        self.middle.weight.data = self.middle.weight.data.renorm(2, 0, self.cap)
        return self.middle(h)


class ClampedInPlace(Plain):
    cap = 1000.0

    def apply_middle(self, h):
        with torch.no_grad():
            self.middle.weight.clamp_(-self.cap, self.cap)
        return self.middle(h)


class ClampedThroughData(Plain):
    cap = 1000.0

    def apply_middle(self, h):
        if self.training:
            self.middle.weight.data.clamp_(-self.cap, self.cap)
        return self.middle(h)


class GradCleared(Plain):
    def apply_middle(self, h):
        self.zero_grad()
        return self.middle(h)


class GradReplaced(Plain):
    def __init__(self):
        super().__init__()
        self.middle.weight.register_post_accumulate_grad_hook(
            lambda p: setattr(p, "grad", p.grad / 2)
        )
        self.middle.bias.register_post_accumulate_grad_hook(
            lambda p: setattr(p.grad, "data", p.grad.data / 2)
        )


class GradScaledLate(Plain):
    def __init__(self):
        super().__init__()
        self.first.weight.register_hook(self.scale)

    def scale(self, _):
        self.last.weight.grad.data.mul_(0.5)


class InputChangedInPlace(Plain):
    def forward(self, x):
        return super().forward(x.mul_(2))


class ReentrantShared(Plain):
    reentrant = True

    def apply_middle(self, h):
        for _ in range(int(torch.randint(1, 4, ())) if self.training else 2):
            h = checkpoint(self.middle, h, use_reentrant=self.reentrant).tanh()
        return self.middle(h)


class NonReentrantShared(ReentrantShared):
    reentrant = False


class LayerDrop(Plain):
    def draw(self):
        return float(torch.rand(()))

    def apply_middle(self, h):
        return h if self.training and self.draw() < 0.5 else self.middle(h)


class LayerDropNumPy(LayerDrop):
    def draw(self):
        return np.random.random()  # noqa: NPY002


class LayerDropPython(LayerDrop):
    def draw(self):
        return random.random()


class Unused(Plain):
    def __init__(self):
        super().__init__()
        self.auxiliary = nn.Linear(WIDTH, CLASSES)


class Tied(Plain):
    def __init__(self):
        super().__init__()
        self.middle.weight = self.first.weight


class DisjointViews(Plain):
    def __init__(self):
        super().__init__()
        both = torch.randn(WIDTH, 2 * WIDTH) / 4
        self.first.weight = nn.Parameter(both[:, :WIDTH])
        self.middle.weight = nn.Parameter(both[:, WIDTH:])


class FrozenLayer(Plain):
    def make_middle(self):
        return nn.Linear(WIDTH, WIDTH).requires_grad_(False)


class WeightNorm(Plain):
    def make_middle(self):
        return nn.utils.parametrizations.weight_norm(nn.Linear(WIDTH, WIDTH))


class LegacyWeightNorm(Plain):
    def make_middle(self):
        return nn.utils.weight_norm(nn.Linear(WIDTH, WIDTH))


class SpectralNorm(Plain):
    def make_middle(self):
        return nn.utils.parametrizations.spectral_norm(nn.Linear(WIDTH, WIDTH))


class LegacySpectralNorm(Plain):
    def make_middle(self):
        return nn.utils.spectral_norm(nn.Linear(WIDTH, WIDTH))


class Recurrent(Plain):
    def make_middle(self):
        return nn.LSTM(4, 4, batch_first=True)

    def apply_middle(self, h):
        self.middle.flatten_parameters()
        return self.middle(h.view(-1, 3, 4))[0].flatten(1)


class SparseEmbedding(Plain):
    def make_middle(self):
        return nn.Embedding(WIDTH, WIDTH, sparse=True)

    def apply_middle(self, h):
        return h + self.middle(h.argmax(1))


class SparseGradCleared(SparseEmbedding):
    def forward(self, x):
        self.zero_grad()
        return super().forward(x)


class ChannelsLast(Plain):
    def make_middle(self):
        return nn.Conv2d(3, 3, 3, padding=1).to(memory_format=torch.channels_last)

    def apply_middle(self, h):
        return self.middle(h.view(-1, 3, 2, 2)).flatten(1)


class Scripted(Plain):
    def make_middle(self):
        return torch.jit.script(nn.Sequential(nn.Linear(WIDTH, WIDTH), nn.Tanh()))


class BatchNorm(Plain):
    def make_middle(self):
        norm = nn.BatchNorm1d(WIDTH)
        norm.running_mean.fill_(0.3)
        norm.running_var.fill_(0.1)
        return norm


class NormFrozenInTrain(BatchNorm):
    def train(self, mode=True):
        super().train(mode)
        self.middle.eval().requires_grad_(False)
        return self


class NormFrozenInForward(BatchNorm):
    def apply_middle(self, h):
        h = self.middle.eval()(h)
        self.middle.train(self.training)
        return h


class NormWithoutMomentum(BatchNorm):
    def __init__(self):
        super().__init__()
        self.middle.momentum = 0.0


class FrozenBeforeLiveNorm(NormFrozenInTrain):
    def __init__(self):
        super().__init__()
        self.live = nn.BatchNorm1d(WIDTH)

    def apply_middle(self, h):
        return self.live(self.middle(h))


class GhostBatchNorm(BatchNorm):
    def apply_middle(self, h):
        return torch.cat([self.middle(half) for half in h.chunk(2)])


class LazyNorm(Plain):
    def make_middle(self):
        return nn.LazyBatchNorm1d(affine=False)


class InstanceNorm(Plain):
    def make_middle(self):
        return nn.InstanceNorm1d(2, track_running_stats=True)

    def apply_middle(self, h):
        return self.middle(h.view(-1, 2, 6)).flatten(1)


class OwnRunningMean(Plain):
    def __init__(self):
        super().__init__()
        self.register_buffer("mean", torch.full((WIDTH,), 2.0))

    def apply_middle(self, h):
        if self.training:
            self.mean = 0.9 * self.mean + 0.1 * h.detach().mean(0)
        return self.middle(h - self.mean)


class Annealed(Plain):
    def __init__(self):
        super().__init__()
        self.register_buffer("temperature", torch.tensor(3.0))

    def apply_middle(self, h):
        if self.training:
            self.temperature *= 0.9
        return self.middle(h) / float(self.temperature)


class SoftmaxInEvaluation(Plain):
    def forward(self, x):
        scores = super().forward(x)
        return scores if self.training else scores.log_softmax(1)


EXACT = [
    Plain,
    DataReassigned,
    ClampedInPlace,
    ClampedThroughData,
    GradCleared,
    GradReplaced,
    GradScaledLate,
    InputChangedInPlace,
    ReentrantShared,
    NonReentrantShared,
    LayerDrop,
    LayerDropNumPy,
    LayerDropPython,
    Unused,
    Tied,
    DisjointViews,
    FrozenLayer,
    WeightNorm,
    LegacyWeightNorm,
    Recurrent,
    SparseEmbedding,
    SparseGradCleared,
    ChannelsLast,
    Scripted,
    NormFrozenInTrain,
    NormFrozenInForward,
    NormWithoutMomentum,
    Annealed,
    SoftmaxInEvaluation,
]

# Module -> relative tolerance of the evaluated loss. The plain module's statistics are
# converged on the whole training set; random batches only approximate that.
WITH_STATISTICS = {
    BatchNorm: 1e-8,
    FrozenBeforeLiveNorm: 1e-8,
    LazyNorm: 1e-8,
    InstanceNorm: 1e-8,
    SpectralNorm: 1e-4,
    LegacySpectralNorm: 1e-4,
    GhostBatchNorm: 0.01,
    OwnRunningMean: 0.01,
}


def problem_of(module, dtype="float64"):
    settings = {**DATA, "module": f"{__file__}:{module.__name__}"}
    return make(ProblemSpec("torch", dtype=dtype, settings=settings), SEED)


def batches():
    return np.random.default_rng(0).integers(DATA["samples"], size=(STEPS, 16))


def plain_loop(module, inputs, labels):
    """Return the parameters and the loss after training with plain SGD."""
    torch.manual_seed(SEED)
    net = module().double()
    net.train()
    trained = [p for p in net.parameters() if p.requires_grad]
    for batch in batches():
        seed = SEED << 32 | zlib.crc32(batch.data)
        torch.manual_seed(seed)
        random.seed(seed)
        np.random.seed(divmod(seed, 2**32))  # noqa: NPY002
        net.zero_grad()
        cross_entropy(net(inputs[batch]), labels[batch]).backward()
        with torch.no_grad():  # torch.optim takes seconds to import its compiler
            for p in trained:
                if p.grad is not None:
                    p.add_(p.grad, alpha=-LR)
    with torch.no_grad():
        for _ in range(250 if module in WITH_STATISTICS else 0):
            net(inputs)
        net.eval()
        loss = cross_entropy(net(inputs.clone()), labels).item()
    return torch.cat([p.detach().flatten() for p in trained]).numpy(), loss


def reported_gradient(problem, x, batch, g):
    """Compute a gradient, and check the bounds and values of the reported parts."""
    parts = []
    problem.gradient(x, batch, g, lambda part: parts.append((part, g[part].copy())))
    ends = np.cumsum([0, *(np.prod(shape, dtype=int) for shape in problem.shapes)])
    assert [part for part, _ in parts] == list(map(slice, ends, ends[1:]))[::-1]
    for part, values in parts:
        np.testing.assert_array_equal(values, g[part])


@pytest.mark.parametrize("bucketed", [False, True], ids=["whole", "bucketed"])
@pytest.mark.parametrize("module", [*EXACT, *WITH_STATISTICS])
def test_training_matches_a_plain_pytorch_loop(module, bucketed):
    problem, data = problem_of(module), problem_of(Plain)
    expected, loss = plain_loop(
        module, data._task.train._inputs, data._task.train._labels
    )
    x = problem.initial()
    g = np.full_like(x, np.nan)
    for step, batch in enumerate(batches()):
        if bucketed:
            reported_gradient(problem, x, batch, g)
        else:
            problem.gradient(x, batch, g)
        x -= LR * g
        if step == 1:  # the simulator evaluates during training
            problem.evaluate([2 * x])
    np.testing.assert_allclose(x, expected, rtol=0, atol=1e-12)
    tolerance = WITH_STATISTICS.get(module, 1e-12)
    assert problem.evaluate([x])[0].loss == pytest.approx(loss, rel=tolerance)


@pytest.mark.parametrize("module", [Plain, Tied, NonReentrantShared, GradCleared])
def test_the_last_layer_is_reported_before_the_first_is_computed(module):
    problem = problem_of(module)
    x, g = problem.initial(), np.empty(problem.dimension)
    computed = []
    problem.gradient(x, batches()[0], g, lambda _: computed.append(g[:WIDTH].any()))
    assert not computed[0]
    assert computed[-1]


@pytest.mark.parametrize("module", [BatchNorm, OwnRunningMean, DataReassigned])
def test_a_diverged_model_does_not_spoil_the_evaluation_of_others(module):
    problem = problem_of(module)
    x = problem.initial()
    (before,) = problem.evaluate([x])
    diverged = np.full_like(x, np.nan)
    assert np.isnan(problem.gradient(diverged, batches()[0], np.empty_like(x)))
    assert problem.evaluate([diverged, x])[1] == before


class DataCapped(DataReassigned):
    cap = 0.1


class CappedInPlace(ClampedInPlace):
    cap = 0.1


class CappedThroughData(ClampedThroughData):
    cap = 0.1


class Pruned(Plain):
    """The mask changes nothing until the weights have been updated."""

    def __init__(self):
        super().__init__()
        self.middle.weight.data.tril_()

    def apply_middle(self, h):
        self.middle.weight.data.tril_()
        return self.middle(h)


class EmbeddingMaxNorm(SparseEmbedding):
    def make_middle(self):
        return nn.Embedding(WIDTH, WIDTH, max_norm=1.0)


class ParameterReplaced(Plain):
    def apply_middle(self, h):
        self.middle.weight = nn.Parameter(self.middle.weight.detach().clone())
        return self.middle(h)


class ParameterAdded(Plain):
    def apply_middle(self, h):
        if not hasattr(self, "gain"):
            self.gain = nn.Parameter(torch.ones_like(h[0]))
        return self.middle(h) * self.gain


class Unfrozen(FrozenLayer):
    def apply_middle(self, h):
        return self.middle.requires_grad_(True)(h)


class TiedByMemory(Plain):
    def __init__(self):
        super().__init__()
        self.middle.weight = nn.Parameter(self.first.weight.t())


class StoredView(Plain):
    def __init__(self):
        super().__init__()
        self.views = [self.first.weight.t()]

    def apply_middle(self, h):
        return self.middle(h) @ self.views[0]


class Lazy(Plain):
    def make_middle(self):
        return nn.LazyLinear(WIDTH)


class SparseParameter(Plain):
    def __init__(self):
        super().__init__()
        self.middle.weight = nn.Parameter(torch.eye(WIDTH).to_sparse())


class AuxiliaryHead(Plain):
    def forward(self, x):
        scores = super().forward(x)
        return (scores, scores) if self.training else scores


class TupleInEvaluation(Plain):
    def forward(self, x):
        scores = super().forward(x)
        return scores if self.training else (scores, x)


class StackedHeads(Plain):
    def forward(self, x):
        scores = super().forward(x)
        return torch.stack([scores, scores]) if self.training else scores


class Detached(Plain):
    def forward(self, x):
        return super().forward(x).detach()


MODIFIED = r"parameter middle\.weight .* is modified by the module"

REJECTED = {
    DataCapped: MODIFIED,
    CappedInPlace: MODIFIED,
    CappedThroughData: MODIFIED,
    Pruned: MODIFIED,
    EmbeddingMaxNorm: MODIFIED,
    ParameterReplaced: r"parameter middle\.weight .* is replaced",
    ParameterAdded: "parameter gain .* becomes trainable",
    Unfrozen: r"parameter middle\.weight .* becomes trainable",
    TiedByMemory: r"middle\.weight .* shares memory with parameter first\.weight",
    StoredView: r"parameter first\.weight .* through a view",
    Lazy: r"parameter middle\.weight .* is uninitialized",
    SparseParameter: r"parameter middle\.weight .* is sparse",
    AuxiliaryHead: "type tuple for 96 samples in training mode",
    TupleInEvaluation: "type tuple for 2 samples in evaluation mode",
    StackedHeads: r"shape \(2, 96, 4\) for 96 samples in training mode",
    Detached: "fails in training mode .*does not require grad",
}


@pytest.mark.parametrize(("module", "message"), REJECTED.items())
def test_an_unsupported_module_is_rejected_before_training(module, message):
    with pytest.raises(ConfigError, match=message) as rejected:
        problem_of(module, "float32")
    assert "\n" not in str(rejected.value)


@pytest.mark.parametrize("module", [DataReassigned, ClampedInPlace])
def test_a_cap_reached_in_training_is_an_error_and_leaves_the_model_intact(module):
    problem = problem_of(module)
    x = 1e5 * problem.initial()
    with pytest.raises(ConfigError, match=MODIFIED):
        problem.gradient(x, batches()[0], np.empty_like(x))
    np.testing.assert_array_equal(x, 1e5 * problem.initial())


def test_evaluation_detects_a_late_write_through_data():
    problem = problem_of(ClampedThroughData)
    x = 1e5 * problem.initial()
    with pytest.raises(ConfigError, match=MODIFIED):
        problem.evaluate([x])
    np.testing.assert_array_equal(x, 1e5 * problem.initial())


class ReentrantForLargeBatches(Plain):
    def forward(self, x):
        h = self.first(x)
        if len(x) < 16:
            return self.last(self.middle(h))
        return sum(checkpoint(self.last, h, use_reentrant=True) for _ in range(2))


def test_a_gradient_that_changes_after_it_was_reported_is_an_error():
    problem = problem_of(ReentrantForLargeBatches)
    x = problem.initial()
    with pytest.raises(ConfigError, match=r"parameter last\..* after it was sent"):
        problem.gradient(x, batches()[0], np.empty_like(x), lambda part: None)

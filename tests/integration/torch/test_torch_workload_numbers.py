"""A workload's numbers: pooled losses and metrics, random numbers, groups, names."""

import random

import msgspec
import numpy as np
import pytest

import dsgd_bench
from dsgd_bench import config, problems
from dsgd_bench.analysis import labels
from dsgd_bench.config.identity import to_runnable, trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.plugins import loader

torch = pytest.importorskip("torch", reason="PyTorch is an extra, and not installed")

SOURCE = """
import random
from types import SimpleNamespace

import numpy as np
import torch
from torch import nn
from torch.distributions import Normal
from torch.nn import functional as F
from torch.nn.utils.rnn import pad_sequence

WEIGHTS = torch.tensor([1.0, 5.0, 0.2, 1.0, 9.0, 1.0])
DRAWS = []


def sequences(count, seed):
    generator = torch.Generator().manual_seed(seed)
    samples = []
    for index in range(count):
        x, y = torch.randint(6, (2, 2 + index * 7 % 23), generator=generator)
        samples.append((x, torch.full_like(y, -100) if index % 9 == 8 else y))
    return samples


def points(count, seed):
    generator = torch.Generator().manual_seed(seed)
    x, y = torch.randint(6, (2, count), generator=generator)
    return list(zip(x, y))


def pad(samples):
    x, y = zip(*samples)
    return pad_sequence(x, True), pad_sequence(y, True, -100)


def tokens(out, y, **options):
    return F.cross_entropy(out.flatten(0, -2), y.flatten(), **options)


def masked(out, y):
    return tokens(out, y, reduction="none").sum() / (y != -100).sum()


def per_sequence(out, y):
    losses = tokens(out, y, reduction="none").view_as(y)
    return (losses.sum(1) / (y != -100).sum(1).clamp(min=1)).mean()


def hits(out, y):
    return out.argmax(-1) == y


def f1(out, y):
    said, true = out.argmax(-1) < 3, y < 3
    return 2 * int((said & true).sum()) / max(1, int(said.sum() + true.sum()))


class OwnLoss(nn.Embedding):
    def forward(self, x, y):
        logits = super().forward(x)
        return SimpleNamespace(logits=logits, loss=tokens(logits[:, :-1], y[:, 1:]))


class Noisy(nn.Embedding):
    def forward(self, x):
        return super().forward(x) + 0.1 * torch.randn(*x.shape, 6)


class Pair(nn.Embedding):
    def forward(self, x):
        out = super().forward(x)
        return out, {"norm": out.norm(dim=1)}


class Gaussian(nn.Embedding):
    def forward(self, x, y):
        out = super().forward(x)
        return -Normal(out[:, 0], out[:, 1].exp(), True).log_prob(y.double()).mean()


def normalized():
    return nn.Sequential(nn.Embedding(6, 6), nn.BatchNorm1d(6), nn.Linear(6, 6))


TEXT = {
    "tokens": dict(metric=lambda out, y: hits(out, y)[y != -100].float().mean()),
    "masked": dict(
        loss=masked, metric=lambda out, y: hits(out, y).sum() / (y != -100).sum()
    ),
    "python": dict(
        loss=lambda out, y: masked(out, y) / 4 + 1,
        metric=lambda out, y: hits(out, y).sum().item()
        / max(1, (y != -100).sum().item()),
    ),
    "numpy": dict(metric=lambda out, y: hits(out, y).numpy()[y.numpy() >= 0].mean()),
    "weighted": dict(
        loss=lambda out, y: tokens(out, y, weight=WEIGHTS.to(out.dtype)),
        metric=lambda out, y: tokens(out, y).exp(),
    ),
    "per sequence": dict(loss=per_sequence),
    "own": dict(model=lambda: OwnLoss(6, 6), loss=None),
    "compiled": dict(
        model=lambda: torch.compile(OwnLoss(6, 6), backend="eager"), loss=None
    ),
    "sum": dict(loss=lambda out, y: tokens(out, y, reduction="sum")),
    "two means": dict(loss=lambda out, y: tokens(out, y) + out[:, 0].square().mean()),
    "padding": dict(loss=lambda out, y: tokens(out, y, reduction="none").mean()),
    "longest": dict(metric=lambda out, y: (y != -100).sum(1).max()),
    "product": dict(
        loss=lambda out, y: (out[..., 0] * (y >= 0)).sum() / (y >= 0).sum()
    ),
    "noisy": dict(model=lambda: Noisy(6, 6)),
    "nan": dict(loss=lambda out, y: tokens(out, y) * np.sqrt(23.5 - y.shape[1])),
}
POINTS = {
    "classes": dict(loss=nn.CrossEntropyLoss(WEIGHTS), metric=f1),
    "pair": dict(
        model=lambda: Pair(6, 6),
        loss=lambda out, y: tokens(out[0], y) + out[1]["norm"].var(unbiased=False),
        metric=lambda out, y: f1(out[0], y),
    ),
    "root": dict(loss=lambda out, y: F.mse_loss(out[:, 0], y.to(out.dtype)).sqrt()),
    "spread": dict(loss=lambda out, y: tokens(out, y) + out.var(unbiased=False)),
    "normalized": dict(model=normalized),
    "gaussian": dict(model=lambda: Gaussian(6, 6), loss=None),
    "dropout": dict(model=lambda: nn.Sequential(normalized(), nn.Dropout())),
}


def make(name: str, evaluated: int = 4):
    data, fields = (sequences, TEXT) if name in TEXT else (points, POINTS)
    fields = dict(model=lambda: nn.Embedding(6, 6), loss=tokens) | fields[name]
    return fields | dict(
        model=fields["model"](),
        train=data(45, 0),
        validation=data(26, 1),
        collate=pad if name in TEXT else None,
        evaluation_batch=evaluated,
    )


class Augmented:
    def __init__(self, private):
        self.private = np.random.default_rng(0) if private else None

    def __len__(self):
        return 4

    def __getitem__(self, index):
        draws = torch.rand(1).item(), np.random.rand(), random.random()
        DRAWS.append(draws)
        x = torch.tensor(self.private.random(3) if self.private else draws)
        return x, x[:1]


def augmented(private: bool = False, evaluated: int = 4):
    return dict(
        model=nn.Linear(3, 1),
        train=Augmented(private),
        loss=F.mse_loss,
        evaluation_batch=evaluated,
    )


def generated(is_seeded: bool):
    x = torch.tensor(np.random.default_rng(0 if is_seeded else None).random((8, 3)))
    return dict(model=nn.Linear(3, 1), train=list(zip(x, x[:, :1])), loss=F.mse_loss)
"""


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    path = tmp_path_factory.mktemp("numbers") / "numbers_workload.py"
    path.write_text(SOURCE)
    return path


def study(source, function="make", **settings):
    problem = {"workload": f"{source}:{function}", "batch": 2, "dtype": "float64"}
    return {
        "study": {"ranks": 2, "budget": {"steps": 6}},
        "problem": {"kind": "torch", **problem, **settings},
        "algorithm": {"kind": "allreduce"},
        "compute": {"mode": "emulated", "seconds": 0.01},
        "measure": {"snapshots": 3},
    }


def build(source, function="make", seed=0, **settings):
    (trial,) = config.read_study(study(source, function, **settings)).trials
    return problems.make(trial.problem, seed)


def evaluate(problem):
    (result,) = problem.evaluate([problem.initial()])
    return result.loss, result.validation_loss, result.metric


def in_one_batch(source, name):
    """Return the loss on both datasets and the metric, in plain PyTorch."""
    torch.manual_seed(0)
    fields = loader.load(f"{source}:make")(name)
    model, collate = fields["model"].double(), fields["collate"]
    values = []
    for part in ("train", "validation"):
        x, y = (collate or torch.utils.data.default_collate)(fields[part])
        with torch.no_grad():
            output = model(x) if fields["loss"] else model(x, y)
            loss = fields["loss"](output, y) if fields["loss"] else output.loss
        values.append(float(loss) / (len(x) if name == "sum" else 1))
    return *values, float(fields["metric"](output, y)) if "metric" in fields else np.nan


@pytest.mark.parametrize("evaluated", [1, 4, 20, 64])
@pytest.mark.parametrize(
    "name",
    [
        *("tokens", "masked", "python", "numpy", "weighted", "per sequence", "own"),
        *("sum", "classes", "root", "spread", "pair"),
    ],
)
@pytest.mark.filterwarnings("ignore::RuntimeWarning")  # NumPy's mean of nothing
def test_losses_and_metrics_are_those_of_one_batch(source, name, evaluated):
    problem = build(source, name=name, evaluated=evaluated)
    assert problem.caveats == []
    np.testing.assert_allclose(evaluate(problem), in_one_batch(source, name), 1e-6)


@pytest.mark.parametrize("name", ["two means", "padding", "longest"])
def test_a_value_that_cannot_be_pooled_gets_a_warning_whose_remedy_works(source, name):
    (caveat,) = build(source, name=name).caveats
    evaluated = int(caveat.rpartition("evaluation_batch = ")[2].rstrip("."))
    assert build(source, name=name, evaluated=evaluated).caveats == []


@pytest.mark.slow
def test_the_own_loss_of_a_compiled_model_is_pooled(source):
    problem = build(source, name="compiled")
    np.testing.assert_allclose(evaluate(problem), in_one_batch(source, "own"), 1e-6)


def test_the_noise_of_a_model_is_not_taken_for_a_dependence(source):
    problem = build(source, name="noisy")
    assert problem.caveats == []
    whole = evaluate(build(source, name="noisy", evaluated=64))
    np.testing.assert_allclose(evaluate(problem), whole, 0.02)


@pytest.mark.parametrize(
    ("function", "settings"), [("make", {"name": "normalized"}), ("augmented", {})]
)
def test_statistics_and_augmentation_ignore_the_batch(source, function, settings):
    small, large = (build(source, function, evaluated=n, **settings) for n in (1, 64))
    np.testing.assert_allclose(evaluate(small), evaluate(large), 1e-12)


@pytest.mark.filterwarnings("ignore::RuntimeWarning")
def test_a_loss_that_is_undefined_from_the_start_is_not_divergence(source):
    with pytest.raises(ConfigError, match=r"initial model, on the train samples \["):
        evaluate(build(source, name="nan"))


def test_a_training_batch_without_labels_is_harmless_or_named(source):
    def gradient(name):
        problem = build(source, name=name)
        out = problem.initial()
        problem.gradient(problem.initial(), np.array([8, 17]), out)
        return out

    assert not gradient("tokens").any()
    assert not gradient("masked").any()
    with pytest.raises(ConfigError, match="labels are all ignored: divide by"):
        gradient("product")


def test_every_generator_is_a_function_of_seed_rank_and_step(source):
    draws = loader.load(f"{source}:DRAWS")

    def drawn(seed, rank, step):
        problem = build(source, "augmented", seed)
        random.random()
        problem.set_step(rank, step)
        problem.gradient(problem.initial(), np.array([0]), problem.initial())
        return draws[-1]

    keys = [(0, 0, 0), (1, 0, 0), (0, 1, 0), (0, 0, 1)]
    assert len({value for key in keys for value in drawn(*key)}) == 3 * len(keys)
    assert drawn(0, 1, 0) == drawn(0, 1, 0)


@pytest.mark.slow
def test_no_augmentation_repeats_and_a_private_generator_is_reported(source, tmp_path):
    draws = loader.load(f"{source}:DRAWS")
    tables, distinct = study(source, "augmented", batch=1, private=True), []
    for steps in (4, 24):
        draws.clear()
        tables["study"]["budget"] = {"steps": steps}
        results = dsgd_bench.simulate(tables, results=tmp_path, progress=False)
        distinct.append(len(set(draws)))
    assert distinct[1] - distinct[0] == 2 * 20
    assert sum("global generators" in text for text in results.warnings) == 1
    doubts = [doubt for verdict in results.verdicts for doubt in verdict.doubts]
    assert "trials of one seed trained on different samples" in doubts


@pytest.mark.slow
@pytest.mark.parametrize("is_seeded", [False, True])
@pytest.mark.parametrize("command", ["simulate", "run"])
def test_samples_that_differ_between_ranks_or_trials_are_reported(
    source, tmp_path, command, is_seeded
):
    tables = study(source, "generated", is_seeded=is_seeded)
    if command == "simulate":  # its ranks share one workload
        tables["algorithm"]["kind"] = ["allreduce", "sgp"]
    results = getattr(dsgd_bench, command)(tables, results=tmp_path, progress=False)
    warnings = [text for text in results.warnings if "different samples" in text]
    assert len(warnings) == (0 if is_seeded else 1)


@pytest.mark.slow
@pytest.mark.parametrize("command", ["simulate", "run"])
def test_a_group_of_all_ranks_is_allreduce(source, tmp_path, command):
    tables = study(source, name="dropout")
    tables["study"] |= {
        "ranks_per_worker": [1, 2],
        "budget": {"steps": 6, "seconds": 60},
    }
    if command == "simulate":
        tables["algorithm"]["kind"] = ["allreduce", "allreduce-bucketed"]
    results = getattr(dsgd_bench, command)(tables, results=tmp_path, progress=False)
    losses = results.trials["loss"]
    np.testing.assert_allclose(losses, losses[0], 1e-9)


def test_results_of_the_earlier_rule_are_kept_apart(source):
    (trial,) = config.read_study(study(source, name="tokens")).trials
    earlier = msgspec.structs.replace(trial, problem_rule=1)
    assert "problem_rule" not in earlier.to_json()
    assert trial_id(earlier) != trial_id(trial) == trial_id(to_runnable(earlier))
    settings = [labels.config_settings(each) for each in (earlier, trial)]
    assert labels.varying_keys(settings) == ["problem_rule"]


@pytest.mark.slow
def test_saved_names_are_those_of_the_plain_model():
    from torch.distributed.algorithms._checkpoint import checkpoint_wrapper

    from dsgd_bench.problems.pytorch.wrappers import plain_state_dict

    def model(wrap):
        shared = wrap(torch.nn.Linear(2, 2))
        inner = torch.nn.ModuleDict({"module": shared, "again": shared})
        return wrap(torch.nn.Sequential(wrap(inner), torch.nn.BatchNorm1d(2)))

    def wrap(module):
        compiled = torch.compile(torch.nn.DataParallel(module), backend="eager")
        return checkpoint_wrapper.checkpoint_wrapper(compiled)

    assert list(plain_state_dict(model(wrap))) == list(model(lambda m: m).state_dict())


@pytest.mark.slow
def test_a_hugging_face_model_reports_its_loss_per_token(tmp_path):
    pytest.importorskip("transformers", reason="transformers is not installed")
    path = tmp_path / "language_model.py"
    path.write_text(LANGUAGE_MODEL)
    small, whole = (build(path, evaluated=n, dtype="float32") for n in (2, 16))
    assert small.caveats == []
    np.testing.assert_allclose(evaluate(small), evaluate(whole), 1e-5)


LANGUAGE_MODEL = """
import torch
from torch.nn.utils.rnn import pad_sequence
from transformers import GPT2Config, GPT2LMHeadModel


def pad(rows):
    labels = pad_sequence(rows, True, -100)
    return {"input_ids": labels.clamp(min=0), "labels": labels}


def make(evaluated: int):
    sizes = dict(n_embd=8, n_layer=1, n_head=1, vocab_size=16, initializer_range=1.0)
    model = GPT2LMHeadModel(GPT2Config(**sizes, bos_token_id=0, eos_token_id=0))
    rows = [torch.randint(16, (2 + n,)) for n in range(16)]
    return dict(model=model, train=rows, collate=pad, evaluation_batch=evaluated)
"""


@pytest.mark.parametrize("value", [np.nan, -1e4])
def test_an_exception_of_a_diverged_model_is_divergence(source, tmp_path, value):
    problem, parts = build(source, name="gaussian"), []
    x, out = np.full_like(problem.initial(), value), problem.initial()
    assert np.isnan(problem.gradient(x, np.arange(2), out, parts.append))
    assert np.isnan(out).all()
    assert parts == [slice(0, 36)]
    diverged, healthy = problem.evaluate([x, problem.initial()])
    assert np.isnan(diverged.loss)
    assert np.isfinite(healthy.loss)
    problem.save_state_dict(x, tmp_path / "diverged.safetensors")

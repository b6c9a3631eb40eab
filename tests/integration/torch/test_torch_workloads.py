"""PyTorch workloads: the user's model, datasets, loss and metric in a study."""

import numpy as np
import pytest

import dsgd_bench
from dsgd_bench import config, problems
from dsgd_bench.analysis.aggregation import group_runs, summarize
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.cli import dispatch
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.plugins import loader
from dsgd_bench.report.tables.results import details_table
from dsgd_bench.study import plan
from dsgd_bench.trace import open_trace
from dsgd_bench.trial.scoring.evaluation_limits import choose_limits

pytest.importorskip("torch", reason="PyTorch is an extra, and not installed here")

SOURCE = '''
from types import SimpleNamespace

import numpy as np
import torch
from torch import nn
from torch.nn.functional import mse_loss
from torch.utils.data import DataLoader, IterableDataset

from dsgd_bench.pytorch import Workload

READS, BUILDS = [], []


class Line:
    """Samples that are computed on demand, as float64 NumPy values."""

    def __init__(self, size, form=lambda x, y: (x, y), first=0):
        self.size, self.form, self.first = size, form, first

    def __len__(self):
        return self.size

    def __getitem__(self, index):
        READS.append(index)
        x = np.sin((self.first + index) * np.array([1.0, 2.3, 3.7]))
        return self.form(x, x[:1] - 2 * x[1:2])


class Broken(Line):
    def __getitem__(self, index):
        if index == 700:
            raise OSError("truncated image")
        return super().__getitem__(index)


class BrokenBatches(Broken):
    def __getitems__(self, indices):
        return [self[index] for index in indices]


class Stream(IterableDataset):
    def __iter__(self):
        return iter(Line(64))


class Net(nn.Linear):
    def __init__(self, forward):
        super().__init__(3, 1)
        self.forward = forward.__get__(self)


def linear(self, x):
    return nn.Linear.forward(self, x)


def own_loss(self, x, labels):
    return mse_loss(linear(self, x), labels)


def like_transformers(self, x, labels):
    return SimpleNamespace(loss=own_loss(self, x, labels), logits=linear(self, x))


def mae(output, target):
    return (output - target).abs().mean()


def as_dict(x, y):
    return {"x": x, "labels": y, "name": "a sample"}


def stack(samples):
    return torch.tensor(np.array([np.concatenate(sample) for sample in samples]))


FORMS = {
    "tuple": lambda: {},
    "dict": lambda: dict(train=Line(64, as_dict), model=Net(linear)),
    "whole dict": lambda: dict(
        train=Line(64, lambda x, y: {"x": x, "y": y}),
        model=Net(lambda self, batch: {"logits": linear(self, batch["x"])}),
        loss=lambda output, batch: mse_loss(output, batch["y"]),
    ),
    "object": lambda: dict(
        train=Line(64, as_dict), model=Net(like_transformers), loss=None
    ),
    "scalar": lambda: dict(model=Net(own_loss), loss=None),
    "tensor": lambda: dict(
        collate=stack,
        model=Net(lambda self, rows: linear(self, rows[:, :3])),
        loss=lambda output, rows: mse_loss(output, rows[:, 3:]),
    ),
    "huge": lambda: dict(train=Line(10**6), validation=Line(10**6)),
    "augmented": lambda: dict(train=Line(64, lambda x, y: (x + np.random.rand(), y))),
    "in place": lambda: dict(model=Net(lambda self, x: linear(self, x.mul_(2)))),
    "broken": lambda: dict(train=Broken(800)),
    "broken batches": lambda: dict(train=BrokenBatches(800)),
    "empty": lambda: dict(train=[]),
    "stream": lambda: dict(train=Stream()),
    "loader": lambda: dict(train=DataLoader(Line(64), sampler=range(9))),
    "ragged": lambda: dict(train=[(torch.ones(n + 1), 0) for n in range(64)]),
    "class": lambda: dict(model=nn.Linear),
    "narrow": lambda: dict(model=nn.Linear(2, 1)),
    "misspelled": lambda: dict(validaton=[]),
    "unreduced": lambda: dict(loss=nn.MSELoss(reduction="none")),
    "detached": lambda: dict(loss=lambda *pair: mse_loss(*pair).detach()),
    "no loss": lambda: dict(loss=None, model=Net(lambda s, x, y: linear(s, x))),
    "unvalidated": lambda: dict(metric=mae),
    "vector metric": lambda: dict(validation=Line(8), metric=torch.sub),
    "labels": lambda: dict(labels=[0, 1]),
}


def form(name: str):
    changes = FORMS[name]()
    model = changes.pop("model") if "model" in changes else nn.Linear(3, 1)
    return dict(model=model, train=Line(64), loss=mse_loss) | changes


def make(samples: int = 64, hidden: tuple[int, ...] = (), file="", sign=1, seed=None):
    BUILDS.append(seed)
    return Workload(
        nn.Linear(3, 1),
        Line(samples),
        Line(40, first=1000),
        mse_loss,
        metric=mae if sign > 0 else lambda *pair: -mae(*pair),
        higher_is_better=sign < 0,
    )


def namesakes(hidden=7, data="mine"):
    return make()


def triple():
    return nn.Linear(3, 1), Line(64), mse_loss


def reserved(batch=4):
    pass


def classifier(shape, classes, width: int = 4):
    class Wrapped(nn.Sequential):
        def forward(self, x):
            return SimpleNamespace(logits=super().forward(x))

    return Wrapped(nn.Linear(shape[0], width), nn.Linear(width, classes))
'''


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    path = tmp_path_factory.mktemp("workloads") / "mine.py"
    path.write_text(SOURCE)
    return path


def tables(problem, **measure):
    return {
        "study": {"ranks": 2, "budget": {"steps": 30}},
        "problem": {"kind": "torch", "batch": 8, **problem},
        "optimizer": {"lr": 0.1},
        "algorithm": {"kind": "adpsgd"},
        "compute": {"mode": "emulated", "seconds": 0.01},
        "measure": {"snapshots": 4, **measure},
    }


def trials(source, function, measure=None, key="workload", **settings):
    problem = {key: f"{source}:{function}", **settings}
    return config.read_study(tables(problem, **(measure or {}))).trials


def build(source, function, **settings):
    return problems.make(trials(source, function, **settings)[0].problem, 0)


def line(indices):
    x = np.sin(np.outer(indices, [1.0, 2.3, 3.7]))
    return np.column_stack([x, np.ones(len(x))]), x[:, 0] - 2 * x[:, 1]


def gradient(problem, indices):
    out = np.empty_like(problem.initial())
    return problem.gradient(problem.initial(), np.asarray(indices), out), out


@pytest.mark.parametrize(
    "name", ["tuple", "dict", "whole dict", "object", "scalar", "tensor"]
)
def test_every_form_of_batch_and_output_gives_the_least_squares_gradient(source, name):
    problem = build(source, "form", name=name)
    inputs, targets = line([3, 9, 9, 60])
    residuals = inputs @ problem.initial() - targets
    loss, actual = gradient(problem, [3, 9, 9, 60])
    assert loss == pytest.approx(np.mean(residuals**2), rel=1e-5)
    np.testing.assert_allclose(actual, 2 * residuals @ inputs / 4, atol=1e-5)


def test_evaluation_gives_training_loss_validation_loss_and_metric(source):
    problem = build(source, "make", samples=67, dtype="float64")
    x = problem.initial()
    (result,) = problem.evaluate([x])
    train, held = (a @ x - b for a, b in (line(range(67)), line(range(1000, 1040))))
    assert result.loss == pytest.approx(np.mean(train**2), rel=1e-12)
    assert result.validation_loss == pytest.approx(np.mean(held**2), rel=1e-12)
    assert result.metric == pytest.approx(np.abs(held).mean(), rel=1e-12)
    assert result.error == 0.0
    assert np.isnan(result.accuracy)


def test_a_large_dataset_is_read_only_where_needed(source):
    (trial,) = trials(source, "form", {"sample": 256}, name="huge")
    reads = loader.load(f"{source}:READS")
    reads.clear()
    problem = problems.make(trial.problem, 0)
    sample = choose_limits(trial.measure, problem, 0.0).sample
    (result,) = problem.evaluate([problem.initial()], sample)
    assert 2 * 256 <= len(reads) < 3 * 256
    reads.clear()
    assert problem.evaluate([problem.initial()], sample)[0].loss == result.loss
    assert len(reads) < 32  # the evaluation batches are cached
    inputs, targets = line(range(10**4))
    losses = (inputs @ problem.initial() - targets) ** 2
    assert 0.3 < result.error / (losses.std() / 16) < 3


@pytest.mark.parametrize("name", ["augmented", "in place"])
def test_every_evaluation_sees_the_same_batches(source, name):
    problem = build(source, "form", name=name)
    first, second = problem.evaluate([problem.initial()] * 2)
    assert first.loss == second.loss


def test_arguments_are_swept_validated_and_identify_trials(source, tmp_path):
    swept = trials(source, "make", samples=[32, 64], hidden=[5, 6])
    assert {t.problem.settings["hidden"] for t in swept} == {(5, 6)}
    assert {problems.make(t.problem, 0).samples for t in swept} == {32, 64}
    assert len({trial_id(t) for t in swept}) == 2
    with pytest.raises(ConfigError, match=r"problem\.samples"):
        trials(source, "make", samples="many")
    with pytest.raises(ConfigError, match="did you mean 'samples'"):
        trials(source, "make", sampels=3)
    with pytest.raises(ConfigError, match="rename the argument"):
        trials(source, "reserved")
    data, ids = tmp_path / "data.txt", set()
    for content in ("one", "three"):
        data.write_text(content)
        ids.add(trial_id(trials(source, "make", file=str(data))[0]))
    assert len(ids) == 2


@pytest.mark.slow
@pytest.mark.parametrize("study", ["sweep", "sweep-large"])
def test_the_replaced_problem_overrides_no_default_of_a_workload(source, study):
    def read_arguments(**given):
        given |= {"kind": "torch", "workload": f"{source}:namesakes", "batch": 4}
        changes = {f"problem.{key}": value for key, value in given.items()}
        settings = config.read_study(study, changes).trials[0].problem.settings
        return settings["hidden"], settings["data"]

    assert read_arguments() == (7, "mine")
    assert read_arguments(hidden=9) == (9, "mine")


def test_a_module_takes_arguments_and_may_return_an_object_with_logits(source):
    (plain,) = trials(source, "classifier", key="module")
    assert plain.problem.settings.keys().isdisjoint({"width", "workload"})
    assert build(source, "classifier", key="module", width=7).shapes[0] == (7, 64)


def test_a_module_trains_on_regression_targets(source, tmp_path):
    inputs, targets = line(range(60))
    np.save(tmp_path / "line.npy", np.column_stack([inputs[:, :3], targets]))
    problem = build(source, "classifier", key="module", file=str(tmp_path / "line.npy"))
    (result,) = problem.evaluate([problem.initial()])
    assert result.loss == pytest.approx(gradient(problem, range(problem.samples))[0])
    assert np.isnan(result.accuracy)
    assert np.isfinite(result.validation_loss)


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("empty", "returns an empty dataset as train"),
        ("stream", "stream or a function as train.*map-style.*offer"),
        ("loader", "loader with a range as train.*a Subset of it"),
        ("ragged", "collating the train samples 0, 1, .*give a collate function"),
        ("class", "the class Linear as model"),
        ("narrow", r"calling model\(float32\[96, 3\]\)"),
        ("misspelled", "did you mean 'validation'"),
        ("unreduced", r"returns a tensor of shape \(96, 1\).*mean over the batch"),
        ("detached", "does not depend on the model's parameters"),
        ("no loss", "has no loss function"),
        ("unvalidated", "metric but no validation set"),
        ("vector metric", "metric that returns a tensor"),
        ("labels", "one integer for each of the 64"),
        ("absent", r"mine\.py, line \d+ while building the workload \(KeyError"),
    ],
)
def test_an_invalid_workload_is_rejected_in_one_line(source, name, message):
    with pytest.raises(ConfigError, match=message) as raised:
        build(source, "form", name=name)
    assert "\n" not in str(raised.value)


def test_a_function_must_return_a_workload(source):
    with pytest.raises(ConfigError, match="type tuple: return Workload"):
        build(source, "triple")


@pytest.mark.parametrize("name", ["broken", "broken batches"])
def test_a_failing_sample_is_named(source, name):
    problem = build(source, "form", name=name)
    with pytest.raises(ConfigError, match=r"sample 700 of train .*truncated image"):
        gradient(problem, [5, 700, 6])


@pytest.mark.parametrize("key", ["validation_loss", "metric", "accuracy"])
def test_a_target_that_the_workload_cannot_evaluate_is_rejected(source, key):
    (trial,) = trials(source, "form", {"target": {key: 0.5}}, name="tuple")
    with pytest.raises(ConfigError, match=rf"measure\.target\.{key} is set, but"):
        plan.estimate_cost(trial)


def test_too_few_samples_for_the_ranks_are_rejected(source):
    with pytest.raises(ConfigError, match=r"need 16 samples per round.*has 1;"):
        plan.estimate_cost(trials(source, "make", samples=1)[0])


def only_trace(folder):
    (path,) = folder.rglob("trace.h5")
    return open_trace(path)


@pytest.mark.slow
@pytest.mark.ci
def test_simulated_targets_on_the_validation_loss_and_the_metric(source, tmp_path):
    cases = {
        "validation loss ≤ 0.2": (1, {"validation_loss": 0.2}),
        "mae ≤ 0.4": (1, {"metric": 0.4}),
        "metric ≥ -0.4": (-1, {"metric": -0.4}),
    }
    builds, seconds = loader.load(f"{source}:BUILDS"), []
    for number, (label, (sign, target)) in enumerate(cases.items()):
        study = tables({"workload": f"{source}:make", "sign": sign}, target=target)
        study["study"]["ranks"] = 4
        builds.clear()
        # The progress display builds the model once more, to estimate the duration.
        dsgd_bench.simulate(study, results=tmp_path / str(number), progress=False)
        assert 0 < len(builds) < 4
        trace = only_trace(tmp_path / str(number))
        run = summarize(trace)
        ((key, value),) = target.items()
        met = sign * trace[f"{key}_of_mean"] <= sign * value
        before, after = trace["moment_time"][met.argmax() - 1 :][:2]
        assert 0 < before <= run.target.free_average <= after
        assert run.trial.target == label
        table = details_table(compare_configs(group_runs([run])))
        assert {"validation loss", run.quality.metric_name} <= {
            column.name for column in table.columns
        }
        seconds.append(run.target.seconds)
    assert seconds[1] == seconds[2]


@pytest.mark.slow
def test_the_printed_commands_sweep_and_rank_the_template(
    tmp_path, monkeypatch, capsys
):
    monkeypatch.chdir(tmp_path)
    assert dispatch.main(["new", "workload", "mine.py"]) == 0
    lines = capsys.readouterr().out.splitlines()
    sweep, standard = (line.partition("dsgd-bench run")[2].split() for line in lines)
    assert sweep == ["sweep", "--workload", "mine.py:make"]
    assert dispatch.main(["plan", *sweep, "--set=study.ranks=2"]) == 0
    command = ["plan", "--set=algorithm.kind=sgp", "--set=study.repeats=1", *standard]
    assert dispatch.main(command) == 0
    assert "will be ranked" not in capsys.readouterr().out
    assert dispatch.main([*command, "--set=problem.width=8"]) == 0
    assert capsys.readouterr().out.count("will be ranked") == 1


@pytest.mark.slow
def test_the_template_reaches_a_metric_on_mpi(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert dispatch.main(["new", "workload", "mine.py"]) == 0
    study = tables({"workload": "mine.py:make", "points": 640}, target={"metric": 0.25})
    study["study"]["budget"] = {"steps": 100, "seconds": 60}
    study["compute"]["seconds"] = 0.001
    study["optimizer"]["lr"] = 0.01  # for the template's AdamW
    dsgd_bench.run(study, results=tmp_path / "results")
    trace = only_trace(tmp_path / "results")
    assert trace.status == "reached"
    assert np.isfinite(trace["local_metric"][:, -1]).all()
    run = summarize(trace)
    assert run.trial.target == "accuracy ≥ 0.25"
    assert run.quality.metric == run.quality.accuracy


@pytest.mark.parametrize(
    "cause", ["Torch not compiled with CUDA enabled", "Found no NVIDIA driver"]
)
def test_a_workload_that_uses_a_missing_gpu_is_told_to_use_the_cpu(cause):
    from dsgd_bench.problems.pytorch.user_code import UserCode

    building = UserCode("make", "mine.py").running(lambda: "building the workload")
    with pytest.raises(ConfigError, match=r"on the CPU, without \.cuda"), building:
        raise RuntimeError(cause)

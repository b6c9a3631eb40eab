"""`DistributedOptimizer` in one process: plain PyTorch, settings and their errors."""

import copy

import pytest

from dsgd_bench.errors import ConfigError, LoopError

torch = pytest.importorskip("torch", reason="PyTorch is an extra, and not installed")
nn = torch.nn

from dsgd_bench.pytorch import (  # noqa: E402
    DistributedOptimizer,
    average_metric,
    broadcast_value,
    get_local_rank,
    get_rank,
    get_world_size,
    optimizer_settings,
)
from dsgd_bench.pytorch.settings import read_settings  # noqa: E402

STUDY = """
[study]
ranks = [2, 4]
budget = { steps = 10 }

[problem]
kind = "quadratic"

[[algorithm]]
kind = "diloco"
every = 7
when = { ranks = 2 }
optimizer = { lr = 0.3, momentum = 0.5 }

[[algorithm]]
kind = "diloco"
every = 9
when = { ranks = 4 }

[[algorithm]]
kind = "localsgd"
every = 5
optimizer = { kind = "adamw", lr = 0.02 }
"""


@pytest.fixture
def model():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(4, 4), nn.BatchNorm1d(4), nn.Linear(4, 1))


@pytest.fixture
def study(tmp_path):
    path = tmp_path / "tuned.toml"
    path.write_text(STUDY)
    return path


def sgd(model, **options):
    return torch.optim.SGD(model.parameters(), lr=0.1, **options)


def train(model, optimizer, steps, scheduler=None, scaler=None):
    scaler = scaler or torch.amp.GradScaler("cpu", enabled=False)
    for step in steps:
        x = torch.randn(8, 4, generator=torch.Generator().manual_seed(step))
        optimizer.zero_grad()
        overflow = torch.inf if step == 2 and scaler.is_enabled() else 1.0
        scaler.scale(model(x).square().mean() * overflow).backward()
        scaler.step(optimizer)
        scaler.update()
        if scheduler is not None:
            scheduler.step()


def assert_same(first, second):
    torch.testing.assert_close(first.state_dict(), second.state_dict(), rtol=0, atol=0)


def test_a_process_without_a_launcher_is_the_only_rank():
    assert (get_rank(), get_local_rank(), get_world_size()) == (0, 0, 1)


@pytest.mark.parametrize("scaled", [False, True])
@pytest.mark.parametrize("wrapper_is_scheduled", [False, True])
def test_one_process_equals_plain_pytorch(model, wrapper_is_scheduled, scaled):
    def schedule(optimizer):
        scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.1, total_steps=9)
        return scheduler, torch.amp.GradScaler("cpu", enabled=scaled)

    plain = copy.deepcopy(model)
    reference = torch.optim.AdamW(plain.parameters())
    train(plain, reference, range(8), *schedule(reference))
    inner = torch.optim.AdamW(model.parameters())
    with DistributedOptimizer(model, inner, "diloco", every=2) as optimizer:
        scheduled = optimizer if wrapper_is_scheduled else inner
        train(model, optimizer, range(8), *schedule(scheduled))
    assert_same(model, plain)
    assert optimizer.steps == optimizer.global_steps == 8 - scaled


def test_one_process_resumes(model):
    other = copy.deepcopy(model)
    with DistributedOptimizer(model, sgd(model, momentum=0.9)) as optimizer:
        train(model, optimizer, range(3))
        state = copy.deepcopy(optimizer.state_dict())
        train(model, optimizer, range(3, 6))
    resumed = DistributedOptimizer(other, sgd(other, momentum=0.9))
    resumed.load_state_dict(state)
    with resumed:
        train(other, resumed, range(resumed.steps, 6))
    assert_same(model, other)


def test_start_and_finish_replace_the_block(model):
    plain = copy.deepcopy(model)
    train(plain, sgd(plain), range(3))
    optimizer = DistributedOptimizer(model, sgd(model)).start()
    train(model, optimizer, range(3))
    assert average_metric({"loss": torch.tensor(2.0)}, weight=3) == {"loss": 2.0}
    optimizer.finish()
    assert_same(model, plain)
    assert broadcast_value("stop") == "stop"
    with pytest.raises(LoopError, match=r"finish\(\) is called outside the block"):
        optimizer.finish()


def test_bad_metrics_and_roots_are_rejected():
    with pytest.raises(ConfigError, match="is a Tensor that is not one number"):
        average_metric(torch.ones(2))
    with pytest.raises(ConfigError, match=r"weight is -1\.0"):
        average_metric(1.0, weight=-1)
    with pytest.raises(ConfigError, match="pass a rank below 1"):
        broadcast_value(True, root=1)


def test_the_hooks_of_an_optimizer_run_in_order(model):
    names = ["step", "state_dict", "load_state_dict"]
    names = [f"{name}_{when}" for name in names for when in ("pre", "post")]
    called = []
    with DistributedOptimizer(model, sgd(model)) as optimizer:
        for name in names:
            register = getattr(optimizer, f"register_{name}_hook")
            register(lambda *_, name=name: called.append(name))
        optimizer.register_state_dict_post_hook(lambda _, state: {"nested": state})
        optimizer.register_load_state_dict_pre_hook(lambda _, state: state["nested"])
        train(model, optimizer, range(1))
        optimizer.load_state_dict(optimizer.state_dict())
    assert called == names


def test_one_process_is_warned_of_the_inner_step(model, capsys):
    inner = torch.optim.Adagrad(model.parameters())
    with DistributedOptimizer(model, inner):
        train(model, inner, range(2))
    assert capsys.readouterr().err.count("step() of the wrapped Adagrad") == 1
    assert not inner._optimizer_step_pre_hooks


def test_training_changes_no_state_that_was_saved_or_loaded(model):
    with DistributedOptimizer(model, sgd(model, momentum=0.9)) as optimizer:
        train(model, optimizer, range(1))
        state = optimizer.state_dict()
        momentum = state["optimizers"][0]["state"]
        expected = copy.deepcopy(momentum)
        train(model, optimizer, range(1))
        optimizer.load_state_dict(state)
        train(model, optimizer, range(1))
        with pytest.raises(LoopError, match=r"save its state_dict\(\)"):
            copy.deepcopy(optimizer)
    torch.testing.assert_close(momentum, expected, rtol=0, atol=0)


def test_a_state_of_another_owner_is_rejected(model):
    with DistributedOptimizer(model, sgd(model)) as optimizer:
        train(model, optimizer, range(1))
    state = optimizer.state_dict()
    with pytest.raises(ConfigError, match="saved with rank 1, but is loaded with"):
        optimizer.load_state_dict(state | {"rank": 1})
    with pytest.raises(ConfigError, match="has format 99, and this version"):
        optimizer.load_state_dict(state | {"dsgd_format": 99})
    with pytest.raises(ConfigError, match="not the state_dict"):
        optimizer.load_state_dict(sgd(model).state_dict())
    other = nn.Linear(4, 1)
    with pytest.raises(ConfigError, match="differs between the model and the saved"):
        DistributedOptimizer(other, sgd(other)).load_state_dict(state)


def test_the_block_is_needed_and_entered_once(model):
    optimizer = DistributedOptimizer(model, sgd(model))
    with pytest.raises(LoopError, match=r"step\(\) is called outside the block"):
        optimizer.step()
    with optimizer:
        assert optimizer.step(lambda: 2.0) == 2.0
    with pytest.raises(LoopError, match=r"step\(\) is called outside the block"):
        optimizer.step()
    with pytest.raises(LoopError, match="only once"):
        optimizer.__enter__()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"algorithm": "adpsdg"}, "adpsgd"),
        ({"algorithm": 3}, "pass a name"),
        ({"algorithm": "localsgd", "evry": 2}, "every"),
        ({"algorithm": "localsgd", "every": 0}, r"algorithm\.every"),
        ({"algorithm": "localsgd", "every": [1, 2]}, "cannot sweep"),
        ({"algorithm": "rennala"}, "abandons gradients"),
        ({"algorithm": "qgm"}, "cannot use SGD with momentum"),
        ({"algorithm": "postlocal"}, "pass steps_per_epoch"),
        ({"algorithm": "qgm", "max_grad_norm": 1.0}, "cannot use max_grad_norm"),
        ({"buffers": "first"}, "buffers"),
        ({"transport": "tcp"}, "transport"),
        ({"timeout": 0}, "timeout"),
        ({"max_grad_norm": -1.0}, "max_grad_norm"),
    ],
)
def test_bad_arguments_are_rejected(model, arguments, message):
    with pytest.raises(ConfigError, match=message):
        DistributedOptimizer(model, sgd(model, momentum=0.9), **arguments)


def test_bad_models_and_optimizers_are_rejected(model):
    with pytest.raises(ConfigError, match=r"pass a torch\.nn\.Module, and then"):
        DistributedOptimizer(sgd(model), model)
    with pytest.raises(ConfigError, match="not in the model"):
        DistributedOptimizer(model, sgd(nn.Linear(1, 1)))
    with pytest.raises(ConfigError, match="needs a closure"):
        DistributedOptimizer(model, torch.optim.LBFGS(model.parameters()))
    with pytest.raises(ConfigError, match="set servers=1"):
        read_settings("odsgd", None, {"servers": 2}, 4).check(4)


def test_a_study_gives_the_settings_for_this_number_of_ranks(study):
    assert read_settings("diloco", study, {}, 2).spec.settings["every"] == 7
    assert read_settings("diloco", study, {}, 4).spec.settings["every"] == 9
    assert read_settings("diloco", study, {"every": 3}, 4).spec.settings["every"] == 3
    assert read_settings("localsgd", study, {}, 3).spec.settings["every"] == 5
    with pytest.raises(ConfigError, match="2 different configurations of diloco"):
        read_settings("diloco", study, {}, 3)
    with pytest.raises(ConfigError, match="has the algorithms diloco, localsgd"):
        read_settings(None, study, {}, 2)


def test_a_study_gives_a_plug_in_and_the_options_of_a_pytorch_optimizer(tmp_path):
    path = tmp_path / "own.toml"
    path.write_text(
        """
        study = { ranks = 2, budget = { steps = 10 } }
        problem = { kind = "torch" }
        algorithm.kind = "tests.integration.torch.ranks.loop_plugin:averaged_models"
        algorithm.every = 6
        optimizer = { kind = "torch.optim.RMSprop", lr = 0.5, options.alpha = 0.8 }
        """
    )
    assert read_settings(None, path, {}, 2).spec.settings == {"every": 6}
    assert optimizer_settings(path) == {"lr": 0.5, "alpha": 0.8}


def test_a_study_gives_optimizer_arguments_and_warns_if_they_are_unused(model, study):
    tuned = optimizer_settings(study, "diloco", ranks=2)
    assert torch.optim.SGD(model.parameters(), **tuned).defaults["momentum"] == 0.5
    tuned = optimizer_settings(study, "localsgd")
    inner = torch.optim.AdamW(model.parameters(), **tuned)
    DistributedOptimizer(model, inner, "localsgd", study=study)
    with pytest.warns(UserWarning, match=r"has the learning rate 0\.02"):
        DistributedOptimizer(model, sgd(model), "localsgd", study=study)

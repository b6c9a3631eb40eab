"""The pilot of a copy of the sweep: when it runs, and what it leaves."""

import math
import tomllib
from pathlib import Path

import numpy as np
import pytest
from msgspec import structs

from dsgd_bench.cli.dispatch import main
from dsgd_bench.config import networks, read_study
from dsgd_bench.config.rate_scaling import scale_optimizer
from dsgd_bench.errors import ConfigError, TraceError
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import ComputeSpec
from dsgd_bench.study import simulation
from dsgd_bench.study.pilot import rules
from dsgd_bench.study.pilot.calibration import calibrate
from dsgd_bench.study.pilot.runs import PilotRuns, list_references
from dsgd_bench.study.pilot.setup import PilotSetup
from dsgd_bench.study.pilot.stored_runs import RunStore
from dsgd_bench.trace import merging
from tests.support.studies.tuning_studies import ids

STUDY = """
problem = { kind = "mlp", file = "mine.csv", hidden = [4], batch = 2 }
study = { ranks = 4, reference_ranks = 4 }
compute = { mode = "emulated", seconds = 0.004 }
algorithm = { kind = ["allreduce", "sgp"] }
tune = { pilot = true }
"""


def write_table(seed=0):
    x = np.random.default_rng(seed).normal(size=(100, 2))
    rows = np.column_stack([x, np.sin(x).sum(axis=1)])
    np.savetxt("mine.csv", rows, delimiter=",", header="a,b,price", comments="")


@pytest.fixture(autouse=True)
def _own_problem(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("mine.toml").write_text(STUDY)
    write_table()


@pytest.fixture
def pilots(monkeypatch):
    """Replace the rules by ones that choose another target each time."""
    choices = []

    def choose(_train, lr, *, has_target, **_):
        choices.append(rules.Choice(lr or 0.25, None if has_target else len(choices)))
        return choices[-1]

    monkeypatch.setattr(rules, "choose", choose)
    return choices


def calibrated(*changes, announce=lambda _: None):
    study = read_study("mine.toml", changes)
    return calibrate(study, PilotSetup(Path("results"), announce=announce))


def test_other_sizes_repeats_and_conditions_share_the_choice(pilots):
    for change in (
        *("study.ranks=1,3,16", "study.repeats=2", "study.seed=5", "study.nodes=2"),
        *("algorithm.kind=dasgd", "compute.seconds=1", "network.preset=cloud-tcp"),
    ):
        assert {t.measure.target_loss for t in calibrated(change).trials} == {0}
    assert len(pilots) == 1


@pytest.mark.usefixtures("pilots")
def test_a_new_target_is_announced_with_the_previous_one():
    first, second = [], []
    calibrated(announce=first.append)
    calibrated("optimizer.lr=3", announce=second.append)
    assert "has changed" not in " ".join(first)
    assert second[-1].endswith("--set=measure.target.loss=0.0")


def test_other_data_models_and_optimizers_get_a_new_pilot(pilots):
    calibrated()
    write_table(seed=1)
    for changes in (), ["problem.hidden=[5]"], ["optimizer.kind=adamw"]:
        calibrated(*changes)
    assert len(pilots) == 4


@pytest.mark.usefixtures("pilots")
@pytest.mark.parametrize(
    "key",
    ["optimizer.lr", "optimizer.momentum", "measure.target.loss", "budget.epochs"],
)
def test_a_written_value_stands(key):
    for trial in calibrated(f"{key.replace('budget', 'study.budget')}=0.7").trials:
        assert trial.flat()[key] == 0.7
        assert trial.measure.has_target
        assert (trial.budget.samples is None) == (key == "budget.epochs")


@pytest.mark.parametrize("optimizer", ["optimizer.kind=sgd", "optimizer.kind=adamw"])
def test_the_pasted_lines_give_the_same_trials_without_a_pilot(pilots, optimizer):
    lines, pasted = [], []
    study = calibrated(optimizer, announce=lines.append)
    for line in lines:
        setting, _, table = line.partition("# in ")
        if table:
            assert tomllib.loads(line)
            pasted.append(f"{table[1:-1]}.{setting.strip()}")
    assert ids(calibrated(optimizer, *pasted).trials) == ids(study.trials)
    assert len(pilots) == 1


@pytest.mark.parametrize(
    ("raised", "expected", "message"),
    [
        (KeyboardInterrupt(), KeyboardInterrupt, None),
        (rules.NoAnswerError("flat"), ConfigError, "flat.*regression of 'price'"),
        (ZeroDivisionError(), ConfigError, "pilot failed.*ZeroDivisionError"),
    ],
)
def test_an_unfinished_pilot_leaves_no_file(monkeypatch, raised, expected, message):
    def fail(*_, **__):
        raise raised

    monkeypatch.setattr(PilotRuns, "train", fail)
    with pytest.raises(expected, match=message):
        calibrated()
    assert not list(Path("results/mine/pilot").iterdir())


@pytest.mark.usefixtures("pilots")
@pytest.mark.parametrize(
    ("text", "remedy"), [('{"lr": 0.', "delete it"), ('{"dsgd_format": 99}', "update")]
)
def test_an_unreadable_record_is_not_replaced_in_silence(text, remedy):
    calibrated()
    (path,) = Path("results").rglob("*.json")
    path.write_text(text)
    with pytest.raises(TraceError, match=remedy):
        calibrated()


@pytest.mark.usefixtures("pilots")
@pytest.mark.parametrize("ranks", [1, 3, 4, 9])
def test_adamw_follows_the_rule_of_the_manual(ranks):
    changes = "optimizer.kind=adamw", "optimizer.weight_decay=0.1"
    for trial in calibrated(*changes, f"study.ranks={ranks}").trials:
        adams = ranks if trial.algorithm.kind == "sgp" else 1
        applied = scale_optimizer(trial, ranks)
        assert applied.lr == pytest.approx(0.25 * math.sqrt(adams * min(ranks / 4, 1)))
        assert applied.weight_decay == pytest.approx(0.1 / math.sqrt(adams))


@pytest.mark.usefixtures("pilots")
def test_the_rate_of_one_algorithm_is_not_raised():
    study = calibrated("optimizer.kind=adamw", "algorithm.optimizer.lr=0.01")
    assert {scale_optimizer(trial, 4).lr for trial in study.trials} == {0.01}


@pytest.mark.parametrize("key", ["optimizer.lr", "algorithm.optimizer.lr"])
def test_either_key_scales_the_adam_rate_of_all_reduce_by_the_square_root(key):
    changes = "optimizer.kind=adamw", "algorithm.kind=allreduce", "study.ranks=2"
    trials = read_study("sweep", [*changes, f"{key}=0.01"]).trials
    assert {scale_optimizer(trial, 2).lr for trial in trials} == {0.005}


@pytest.mark.usefixtures("pilots")
@pytest.mark.parametrize(("width", "sizes"), [(4, {0, 2000}), (900, {0})])
def test_large_messages_are_never_smaller_than_the_model(width, sizes):
    study = calibrated("large_messages.parameters=2000", f"problem.hidden=[{width}]")
    assert {trial.compute.parameters for trial in study.trials} == sizes


def test_one_rank_takes_the_steps_of_all_reduce():
    (trial,) = list_references(read_study("mine.toml", ["study.budget.steps=8"]))
    curve = PilotRuns(trial).train(trial.optimizer.lr, 1, rules.DEFAULT_SEED)
    network, compute = networks.network_for(trial, None, 1), ComputeSpec("emulated", 1)
    trial = structs.replace(trial, network=network, compute=compute)
    losses = merging.assemble(simulation.simulate_curve(trial))["loss_of_mean"]
    assert curve.final == pytest.approx(losses[-1], rel=1e-5)


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_a_run_on_mpi_equals_the_simulated_one():
    (trial,) = list_references(read_study("mine.toml"))
    measured, simulated = (
        PilotRuns(trial, store).train(0.05, rules.SHORT_FRACTION, 0)
        for store in (RunStore(Path("runs"), 3, Machine(), 3, print), None)
    )
    assert measured.initial == pytest.approx(simulated.initial, rel=1e-5)
    assert measured.final == pytest.approx(simulated.final, rel=1e-5)


@pytest.mark.usefixtures("pilots")
@pytest.mark.parametrize("unit", ["steps", "samples"])
def test_a_budget_that_shrinks_with_the_ranks_gets_a_warning(unit):
    lines = []
    calibrated(f"study.budget.{unit}=99", "study.ranks=2", announce=lines.append)
    assert ("is per rank" in lines[-1]) == (unit == "steps")


@pytest.mark.slow
@pytest.mark.parametrize("is_class", [True, False])
@pytest.mark.parametrize(("column", "message"), [(0, "zero"), (3, "does not fall")])
def test_a_copied_or_random_label_is_named(is_class, column, message):
    values = np.random.default_rng(0).normal(size=(4000, 4))
    rows = (values > 0 if is_class else values)[:, [0, 1, 2, column]]
    np.savetxt("mine.csv", rows, "%g", ",", header="a,b,c,price", comments="")
    changes = "problem.file=mine.csv", "algorithm.kind=allreduce"
    study, lines = read_study("sweep", changes), []
    try:
        calibrate(study, PilotSetup(Path("results"), announce=lines.append))
    except ConfigError as error:
        lines.append(str(error))
    assert message in lines[-1]
    assert "'price'" in lines[-1]


def test_a_preview_runs_no_pilot(pilots, capsys):
    for command in ["plan"], ["simulate", "--dry-run"]:
        assert main([*command, "mine.toml"]) == 0
        assert "a pilot will first choose" in capsys.readouterr().err
    assert not pilots
    assert not Path("results").exists()


@pytest.mark.slow
def test_the_first_command_is_announced_and_reaches_the_target(capsys):
    assert main(["simulate", "mine.toml", "-j1", "--set=study.budget.steps=96"]) == 0
    output = capsys.readouterr()
    assert "2 trials on 4 simulated ranks; about " in output.err
    assert "FOM trials_at_target 2 " in output.out


@pytest.mark.slow
def test_the_progress_names_a_diverged_trial(capsys):
    changes = "study.budget.steps=30", "optimizer.lr=1e6", "measure.target.loss=0.1"
    main(["simulate", "mine.toml", "-j1", *(f"--set={each}" for each in changes)])
    assert capsys.readouterr().err.count("repeat 0: diverged") == 2


def test_a_command_without_steps_gets_the_default(pilots):
    def read(*changes):
        trial = calibrated(*changes).trials[0]
        return trial.measure.target_loss, trial.budget.samples

    batch = 4 * 2
    assert read("tune.target_steps=500") == (0, 1200 * batch)
    assert read() == (1, 384 * batch)
    assert read("tune.target_steps=500") == (0, 1200 * batch)
    assert len(pilots) == 2


def test_a_target_after_more_steps_is_lower_within_a_written_budget():
    changes = "optimizer.lr=0.02", "study.budget.steps=60"
    early, late = (
        calibrated(*changes, f"tune.target_steps={steps}").trials[0]
        for steps in (10, 40)
    )
    assert late.measure.target_loss < early.measure.target_loss
    assert late.budget == early.budget
    with pytest.raises(ConfigError, match=r"is not within study\.budget"):
        calibrated(*changes, "tune.target_steps=60")


def test_target_steps_without_a_pilot_are_refused():
    with pytest.raises(ConfigError, match="--target-steps"):
        read_study("sweep", ["tune.target_steps=500"])

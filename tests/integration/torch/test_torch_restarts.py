"""Restarts of the usual loop, which continue exactly or report the lost progress."""

import itertools
import re
import sys
from collections import Counter

import pytest

from tests.integration.torch.ranks.usual_loop import (
    EPOCHS,
    GAMMA,
    GLOBAL_BATCH,
    LR,
    SAMPLES,
)
from tests.integration.torch.scripted_jobs import (
    SECONDS,
    has_kept_its_state,
    read_log,
    run_attempts,
)

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(2 * SECONDS),
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux has /proc"),
]

STEPS = SAMPLES // GLOBAL_BATCH
PHASES = ["validate", "train", "save", "schedule"]
KILL_PHASES = ["fetch", *PHASES]
BOTH = [0, 1]


def run_job(folder, *attempts, **plan):
    """Run the attempts, of which the last must succeed, and return the messages."""
    (*interrupted, last), messages = run_attempts("usual_loop", folder, attempts, plan)
    assert all(map(all, interrupted)), messages
    assert not any(last), messages
    return messages


def assert_rates(folder, lr=LR, run=0):
    rates = {(x["epoch"], x["rate"]) for x in read_log(folder, "rate", run=run)}
    assert rates == {(epoch, lr * GAMMA**epoch) for epoch in range(EPOCHS)}


def assert_undisturbed(folder, lr=LR, run=0):
    """Each weight has fallen once per epoch, at the rate of that epoch."""
    assert_rates(folder, lr, run)
    fall = sum(lr * GAMMA**epoch for epoch in range(EPOCHS)) / GLOBAL_BATCH
    weights = read_log(folder, "weights", run=run)[-1]["weights"]
    assert weights == pytest.approx([-fall] * SAMPLES, rel=1e-12)


def assert_every_sample_once(folder):
    steps = read_log(folder, "batch")
    counts = Counter((x["epoch"], sample) for x in steps for sample in x["batch"])
    assert counts == dict.fromkeys(itertools.product(range(EPOCHS), range(SAMPLES)), 1)


def first_steps(folder, attempt):
    return [x["first"] for x in read_log(folder, "first", attempt=attempt, node=0)]


@pytest.mark.parametrize(
    ("start_method", "survivors_crash", "phase"),
    [
        *itertools.product(["fork"], [False, True], PHASES),
        # These import PyTorch in each attempt. Only spawned loaders outlive an epoch.
        ("forkserver", False, "train"),
        ("spawn", False, "validate"),
    ],
)
def test_the_usual_loop_continues_exactly(
    tmp_path, start_method, survivors_crash, phase
):
    """A node joins in epoch 0, and is killed in epoch 2."""
    messages = run_job(
        tmp_path,
        ([0], (None, 0, 0, phase, "SIGTERM")),
        (BOTH, (1, 0, 2, phase, "SIGKILL")),
        ([0], None),
        start_method=start_method,
        survivors_crash=survivors_crash,
    )
    assert_undisturbed(tmp_path)
    assert "was not kept" not in messages
    if not has_kept_its_state(read_log(tmp_path, "statuses")[1]["statuses"][0]):
        saved = STEPS * (3 if phase in ("save", "schedule") else 2)
        assert first_steps(tmp_path, 2) == [saved]
        taken = len(read_log(tmp_path, "batch", node=0))
        is_named = f"resumes from the checkpoint at step {saved}" in messages
        assert is_named or taken == EPOCHS * STEPS
        return
    assert_every_sample_once(tmp_path)
    assert "Traceback" not in messages
    assert "averaged model" not in messages
    assert ("after the last step of epoch 2" in messages) == (phase != "train")


@pytest.mark.parametrize(
    ("algorithm", "phase", "epoch"),
    [
        *itertools.product(["allreduce", "localsgd"], KILL_PHASES[::2], [1]),
        *itertools.product(["allreduce", "localsgd"], KILL_PHASES[1::2], [0]),
        *itertools.product(["sgp", "adpsgd"], KILL_PHASES[::2], [0]),
        *itertools.product(["sgp", "adpsgd"], KILL_PHASES[1::2], [1]),
        ("localsgd", "lead", 1),
        ("adpsgd", "lead", 1),
    ],
)
def test_a_kill_leaves_the_rates_of_each_epoch(tmp_path, algorithm, phase, epoch):
    """Lost steps can repeat the end of an epoch, and with it the scheduler's step."""
    attempts = (BOTH, (1, 0, epoch, phase, "SIGKILL")), (BOTH, None)
    messages = run_job(tmp_path, *attempts, algorithm=algorithm)
    assert_rates(tmp_path)
    trained = sum(len(each["batch"]) for each in read_log(tmp_path, "batch"))
    is_named = re.search("trained on again|training had reached step", messages)
    assert trained <= EPOCHS * SAMPLES or is_named


def test_a_scheduler_that_opens_the_epoch_is_not_stepped_twice(tmp_path):
    attempts = ([0], (0, 0, 1, "train", "SIGTERM")), ([0], None)
    run_job(tmp_path, *attempts, steps_first=True)
    assert_undisturbed(tmp_path)


def test_an_exception_after_a_signal_keeps_the_state(tmp_path):
    attempts = ([0], (0, 0, 1, "train", "SIGTERM")), ([0], None)
    plan = {"start_method": "forkserver", "is_shielded": False, "saves": False}
    run_job(tmp_path, *attempts, **plan)
    assert first_steps(tmp_path, 1)[0] > STEPS
    assert_undisturbed(tmp_path)


@pytest.mark.parametrize(
    ("phase", "saves", "lost"),
    [
        ("write", True, "reached step 12 .* from the checkpoint at step 8"),
        ("train", False, "reached step 9 .* from step 0"),
    ],
)
def test_a_restart_without_a_state_names_the_lost_steps(tmp_path, phase, saves, lost):
    attempts = ([0], (0, 0, 2, phase, "SIGKILL")), ([0], None)
    assert re.search(lost, run_job(tmp_path, *attempts, saves=saves))
    assert_undisturbed(tmp_path)
    assert not list(tmp_path.glob(".*"))  # the scratch file of the checkpoint


@pytest.mark.parametrize("is_wrapped", [True, False])
def test_each_run_of_a_sweep_has_its_own_state(tmp_path, is_wrapped):
    rates, nodes = [0.5, 0.25], [0] if is_wrapped else BOTH
    attempts = (nodes, (None, 1, 1, "train", "SIGTERM")), (nodes, None)
    plan = {"rates": rates, "is_wrapped": is_wrapped, "saves": False}
    messages = run_job(tmp_path, *attempts, **plan)
    assert first_steps(tmp_path, 0) == [0, 0]
    assert first_steps(tmp_path, 1) == [0, STEPS + 2]
    assert "was freed when a later run began" in messages
    for run, rate in enumerate(rates):
        assert_undisturbed(tmp_path, rate, run)


def test_runs_that_cannot_be_told_apart_restore_nothing(tmp_path):
    attempts = ([0], (0, 1, 1, "train", "SIGTERM")), ([0], None)
    messages = run_job(tmp_path, *attempts, rates=[LR, LR], saves=False)
    assert first_steps(tmp_path, 0) == first_steps(tmp_path, 1) == [0, 0]
    assert re.search("reached step 6 .* cannot be told apart", messages)


def test_the_checkpoint_of_an_earlier_run_hides_no_lost_steps(tmp_path):
    attempts = ([0], (0, 1, 1, "train", "SIGTERM")), ([0], None)
    messages = run_job(tmp_path, *attempts, rates=[LR, LR])
    assert first_steps(tmp_path, 1) == [EPOCHS * STEPS, STEPS]
    assert re.search("reached step 6 .* cannot be told apart", messages)


@pytest.mark.parametrize("saves", [False, True])
def test_a_scheduler_that_is_not_kept_is_named(tmp_path, saves):
    """The checkpoint precedes the scheduler's step, so it lags with that too."""
    attempts = ([0], (0, 0, 1, "train", "SIGTERM")), ([0], None)
    messages = run_job(tmp_path, *attempts, saves=saves, keeps_scheduler=False)
    assert messages.count("ExponentialLR was not kept") == 1

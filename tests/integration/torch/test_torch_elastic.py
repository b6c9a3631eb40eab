"""Training loops that lose and gain nodes, and keep their state in memory."""

import itertools
import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from tests.integration.cli.command_line import wait_until
from tests.integration.torch.scripted_jobs import (
    SECONDS,
    has_keeper,
    has_kept_its_state,
    read_log,
    run_attempts,
)
from tests.support.paths import ROOT
from tests.support.processes.ports import reserved_port
from tests.support.processes.rank_jobs import PROGRAMS

torch = pytest.importorskip("torch", reason="PyTorch is not installed")

from dsgd_bench.errors import ConfigError, LoopError  # noqa: E402
from dsgd_bench.pytorch import DistributedOptimizer  # noqa: E402
from dsgd_bench.pytorch.elastic.losses import describe_fresh_start  # noqa: E402
from dsgd_bench.pytorch.elastic.run_register import History, RunEntry  # noqa: E402
from dsgd_bench.pytorch.job.world import EXIT_RESTART  # noqa: E402
from dsgd_bench.pytorch.torchrun import placement  # noqa: E402
from tests.integration.torch.ranks.elastic_job import (  # noqa: E402
    DECAY,
    EPOCHS,
    GLOBAL_BATCH,
    LR,
    SAMPLES,
)

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(2 * SECONDS),
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux has /proc"),
]

DILOCO = {"every": 5, "outer_lr": 0.7, "outer_momentum": 0.5}
METHODS = {
    "diloco": ("diloco", DILOCO),
    "allreduce": ("allreduce", {}),
    "localsgd": ("localsgd", {"every": 5}),
    "adpsgd": ("adpsgd", {}),
    "sgp": ("sgp", {}),
    "delayed": ("diloco", DILOCO | {"tau": 3}),
    "streaming": ("diloco", DILOCO | {"codec": "bfloat16", "fragments": 2}),
    "overlapped": ("allreduce-bucketed", {"buckets": 2, "overlap_backward": True}),
}


def run_job(folder, *attempts, **plan):
    return run_attempts("elastic_job", folder, attempts, plan)


def sample_counts(folder, **where):
    steps = read_log(folder, "batch", **where)
    return Counter(sample for each in steps for sample in each["batch"])


def uninterrupted_drift(steps, momentum, settings):
    """Return the weight whose gradient is 1, by the update rules of the papers."""
    x = velocity = outer = outer_velocity = 0.0
    for step in range(steps):
        velocity = momentum * velocity + 1
        x -= LR * DECAY**step * velocity
        if "outer_lr" not in settings or step + 1 < settings["every"]:
            continue
        if (step + 1) % settings["every"] == 0:
            mu, d = settings["outer_momentum"], outer - x
        if (step + 1 - settings.get("tau", 0)) % settings["every"] == 0:
            outer_velocity = mu * outer_velocity + d
            x = outer = outer - settings["outer_lr"] * (d + mu * outer_velocity)
    return x


def assert_one_run(folder, algorithm, settings, momentum, lag=0):
    """Check that the attempts trained one model, which may lack `lag` of the steps."""
    starts, (end, *_) = read_log(folder, "first"), read_log(folder, "last")
    assert [each["restored"] for each in starts] == [x["attempt"] > 0 for x in starts]
    assert end["weights"]["start"] == pytest.approx(starts[0]["start"], abs=0.1)
    if "tau" not in settings:  # which discards the steps that it overlaps
        assert max(end["weights"]["samples"]) < 0
    is_estimated = "tau" in settings and not momentum  # a kill loses an average
    if not (algorithm == "adpsgd" or "codec" in settings or is_estimated):
        expected = uninterrupted_drift(end["last"], momentum, settings)
        assert end["weights"]["drift"] == pytest.approx(expected, abs=1e-9 + lag * LR)
    if algorithm.startswith("allreduce"):
        each = -EPOCHS * LR / GLOBAL_BATCH
        assert end["weights"]["samples"] == pytest.approx([each] * SAMPLES)


@pytest.mark.parametrize("method", METHODS)
def test_a_node_leaves_on_notice_and_another_joins(tmp_path, method):
    algorithm, settings = METHODS[method]
    statuses, _ = run_job(
        tmp_path,
        ([0, 1, 2], (1, 1 if algorithm == "adpsgd" else 6, "SIGTERM")),
        ([0, 2], (None, 1 if algorithm == "adpsgd" else 5, "SIGTERM")),
        ([3, 0, 2], None),
        algorithm=algorithm,
        settings=settings,
        momentum=0.9,
    )
    assert statuses == [[EXIT_RESTART] * 3, [EXIT_RESTART] * 2, [0] * 3]
    assert_one_run(tmp_path, algorithm, settings, 0.9)
    assert sample_counts(tmp_path) == dict.fromkeys(range(SAMPLES), EPOCHS)
    pasts = {x["node"]: x["past"] for x in read_log(tmp_path, "past", attempt=2)}
    assert pasts == {0: [0, 0], 2: [2, 2], 3: [0, 0]}


def check_kill(folder, method, victim, **plan):
    """Kill one of three nodes, and check whichever outcome the survivors have."""
    algorithm, settings = METHODS[method]
    survivors = [node for node in range(3) if node != victim]
    kill = (victim, 3, "lag") if algorithm == "adpsgd" else (victim, 7, "SIGKILL")
    attempts = ([0, 1, 2], kill), (survivors, None)
    plan |= {"algorithm": algorithm, "settings": settings}
    statuses, messages = run_job(folder, *attempts, **plan)
    assert (statuses[0][victim], statuses[1]) == (-signal.SIGKILL, [0, 0])
    keepers = [node for node in survivors if has_kept_its_state(statuses[0][node])]
    steps = {x: len(read_log(folder, "step", attempt=0, node=x)) for x in survivors}
    if not keepers:
        assert "it resumes from step 0" in messages or not any(steps.values())
        assert sample_counts(folder, attempt=1) == dict.fromkeys(range(SAMPLES), EPOCHS)
        return
    assert f"with the states of {len(keepers)} of 3" in messages
    first = max(start["first"] for start in read_log(folder, "first", attempt=1))
    lag = first - min(steps[node] for node in keepers)
    assert_one_run(folder, algorithm, settings, 0.0, lag)
    counts = kept = sample_counts(folder)
    for node in {0, 1, 2}.difference(keepers):
        kept = kept - sample_counts(folder, attempt=0, node=node)
    assert max(kept.values()) <= EPOCHS
    # A step that has updated the model may end in a crash, or in Local SGD's average.
    may_not_return = algorithm == "localsgd" or keepers != survivors
    unlogged = sum(max(0, EPOCHS - counts[sample]) for sample in range(SAMPLES))
    assert unlogged <= (GLOBAL_BATCH if may_not_return else 0)


@pytest.mark.parametrize(
    ("method", "victim"),
    [
        *zip(METHODS, itertools.cycle([2, 0])),
        ("allreduce", 2),
        ("diloco", 0),
    ],
)
def test_survivors_of_a_kill_continue(tmp_path, method, victim):
    check_kill(tmp_path, method, victim)


@pytest.mark.parametrize(
    ("method", "crashing"),
    [("allreduce", [0]), ("localsgd", [0]), ("adpsgd", [0]), ("diloco", [0, 1])],
)
def test_a_crashed_survivor_counts_as_lost(tmp_path, method, crashing):
    check_kill(tmp_path, method, 2, crashing=crashing)


def check_lone_survivor(folder, action, **plan):
    """Lose one of two nodes in step 4, after a checkpoint at step 2."""
    attempts = ([0, 1], (1, 4, action)), ([0], None)
    statuses, messages = run_job(folder, *attempts, checkpoint_steps=[2], **plan)
    (status, _), (last,) = statuses
    (start,) = read_log(folder, "first", attempt=1)
    assert last == 0
    if status == -signal.SIGSEGV:
        assert start["first"] == 2
        assert "it resumes from the checkpoint at step 2" in messages
    else:
        assert start["first"] == len(read_log(folder, "step", attempt=0, node=0))
        assert_one_run(folder, "allreduce", {}, 0.0)


@pytest.mark.parametrize("action", ["block", "raise", "SIGKILL"])
def test_a_survivor_keeps_its_state_and_leaves_no_file(tmp_path, action):
    check_lone_survivor(tmp_path, action, shares_memory=True)
    files = [Path(x) for each in read_log(tmp_path, "files") for x in each["files"]]
    assert files
    wait_until(lambda: not any(map(Path.exists, files)))


def test_a_crash_of_the_only_survivor_returns_to_the_checkpoint(tmp_path):
    check_lone_survivor(tmp_path, "SIGKILL", crashing=[0])
    assert not read_log(tmp_path, "first", restored=True)


@pytest.mark.parametrize("shares_memory", [False, True])
def test_a_message_from_a_dead_rank_does_not_abort_its_receiver(
    tmp_path, shares_memory
):
    check_lone_survivor(tmp_path, "send", shares_memory=shares_memory)


@pytest.mark.ci
def test_the_lost_steps_of_a_slower_rank_are_named():
    entry = RunEntry([], "", 2, "", [], [])
    history = History([replace(entry, steps=steps) for steps in (4, 9)], [])
    assert not list(describe_fresh_start(history, [9, 4]))
    (message,) = describe_fresh_start(history, [9, 2])
    assert re.search("reached step 4 .* checkpoint at step 2", message)


def test_a_restart_with_another_algorithm_is_rejected_and_loses_nothing(tmp_path):
    attempts = ([0], (0, 4, "SIGTERM")), ([0], None), ([0], None)
    statuses, messages = run_job(tmp_path, *attempts, second_algorithm="adpsgd")
    assert [status == 0 for (status,) in statuses] == [False, False, True]
    assert "restarted with adpsgd: use allreduce again" in messages
    assert_one_run(tmp_path, "allreduce", {}, 0.0)


@pytest.mark.parametrize(
    ("attempts", "checkpoint_steps", "first", "is_restored"),
    [
        pytest.param(
            [([0], (0, 2, "SIGTERM")), ([1], (1, 9, "SIGTERM"))],
            [8],
            3,
            True,
            id="a newcomer has trained alone for longer, and saved",
        ),
        pytest.param(
            [([0, 1], (None, 5, "SIGKILL"))], [3], 3, False, id="nobody has survived"
        ),
        pytest.param(
            [([0, 1], (0, 2, "SIGTERM")), ([1], (1, 6, "SIGKILL"))],
            [7],
            7,
            False,
            id="a node was left out while the other saved",
        ),
    ],
)
def test_the_right_state_wins(tmp_path, attempts, checkpoint_steps, first, is_restored):
    # Of two ranks that kill themselves, the later one could otherwise keep its state.
    plan = {
        "checkpoint_steps": checkpoint_steps,
        "crashing": [] if is_restored else [0, 1],
    }
    run_job(tmp_path, *attempts, ([1, 0], None), **plan)
    starts = read_log(tmp_path, "first", attempt=len(attempts))
    assert {(x["first"], x["restored"]) for x in starts} == {(first, is_restored)}
    assert {x["start"] for x in starts} == {read_log(tmp_path, "first")[0]["start"]}


def test_an_unreadable_state_gives_way_to_the_checkpoint(tmp_path):
    attempts = ([0], (0, 4, "SIGTERM")), ([0], None)
    run_job(tmp_path, *attempts, checkpoint_steps=[2], changes_classes=True)
    assert [each["first"] for each in read_log(tmp_path, "first")] == [0, 2]


@pytest.mark.parametrize("keeps", [False, True])
def test_only_a_signal_to_all_nodes_ends_a_job_that_saves(tmp_path, keeps):
    attempts = ([0, 1], (1, 2, "SIGTERM")), ([0, 1], (None, 2, "SIGTERM"))
    statuses, _ = run_job(tmp_path, *attempts, keeps=keeps, watches=True)
    assert statuses == [[EXIT_RESTART] * 2, [0] * 2]
    assert len(read_log(tmp_path, "last")) == 4  # every script has run to its end
    assert set(sample_counts(tmp_path).values()) == {1}


def start_node(stack, folder, port, node):
    plan = json.dumps({"folder": str(folder), "is_endless": True})
    command = [sys.executable, "-m", "torch.distributed.run", "--nnodes=1:2"]
    command += ["--max-restarts=9", "--rdzv-backend=c10d", "--local-addr=127.0.0.1"]
    command += [f"--rdzv-endpoint=127.0.0.1:{port}", "--rdzv-conf"]
    command += [f"is_host={int(not node)},last_call_timeout=5"]
    agent = subprocess.Popen(
        [*command, "-m", f"{PROGRAMS}.elastic_job", plan, str(node)],
        cwd=ROOT,
        env=os.environ | {"TORCH_DISABLE_SHARE_RDZV_TCP_STORE": "1"},
    )
    stack.enter_context(agent)
    stack.callback(agent.terminate)
    return agent


def test_a_node_joins_and_leaves_a_job_of_torchrun(tmp_path):
    with reserved_port() as port, ExitStack() as stack:
        first = start_node(stack, tmp_path, port, 0)
        wait_until(lambda: read_log(tmp_path, "step"))
        second = start_node(stack, tmp_path, port, 1)
        wait_until(lambda: read_log(tmp_path, "step", size=2))
        second.terminate()
        second.wait(SECONDS)
        wait_until(lambda: read_log(tmp_path, "step", node=0)[-1]["size"] == 1)
    wait_until(lambda: not (has_keeper(first.pid) or has_keeper(second.pid)))
    steps = [each["step"] for each in read_log(tmp_path, "step", node=0)]
    assert steps == list(range(1, len(steps) + 1))
    assert len({each["start"] for each in read_log(tmp_path, "start")}) == 1


@pytest.mark.ci
def test_a_reserved_port_is_free_on_all_addresses():
    with ExitStack() as stack:
        for _ in range(500):
            stack.enter_context(socket.create_server(("127.0.0.2", 0)))
        for _ in range(500):
            with reserved_port() as port, socket.create_server(("", port)) as store:
                assert store.getsockname()[1] == port


def create(algorithm="allreduce", **settings):
    model = torch.nn.Linear(1, 1)
    sgd = torch.optim.SGD(model.parameters(), lr=0.1)
    return DistributedOptimizer(model, sgd, algorithm, **settings)


@pytest.mark.ci
def test_mistakes_are_reported_under_any_launcher():
    for optimizer, objects, message in [
        (create("choco"), [], "does not support choco, but only .*allreduce"),
        (create("diloco", tau=1, codec="int4"), [], "both tau and a codec"),
        (create(), [3], "cannot restore a value of type int in place"),
        (create(), [{"function": lambda: 0}], "cannot pickle the state of a dict"),
        (create(), create().optimizers, "keeps the wrapped optimizers by itself"),
    ]:
        with pytest.raises(ConfigError, match=message):
            optimizer.keep_across_restarts(*objects)
    optimizer = create()
    assert not optimizer.keep_across_restarts({})
    with pytest.raises(LoopError, match="load the checkpoint first"):
        optimizer.load_state_dict(optimizer.state_dict())
    with optimizer, pytest.raises(LoopError, match="after the block has begun"):
        optimizer.keep_across_restarts()


@pytest.mark.parametrize(
    ("restarts", "is_shared", "remedy"),
    [(0, False, "--max-restarts"), (9, True, "TCP_STORE=1"), (9, False, None)],
)
@pytest.mark.ci
def test_inelastic_settings_of_torchrun_are_named(
    monkeypatch, restarts, is_shared, remedy
):
    monkeypatch.setenv("TORCHELASTIC_RUN_ID", "none")
    monkeypatch.setenv("GROUP_WORLD_SIZE", "2")
    monkeypatch.setenv("TORCHELASTIC_MAX_RESTARTS", str(restarts))
    monkeypatch.setenv("TORCHELASTIC_USE_AGENT_STORE", str(is_shared))
    found = [remedy in message for message in placement.elastic_warnings()]
    assert found == [True] * bool(remedy)

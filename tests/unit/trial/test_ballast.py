"""``compute.parameters``: a small model's training with a large model's bytes."""

from pathlib import Path
from tempfile import mkdtemp

import numpy as np
import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.config.networks import with_simulated_network
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, World
from dsgd_bench.host import environment
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.network import DEFAULT_PRESET
from dsgd_bench.study import plan
from dsgd_bench.study.loader import read_study
from dsgd_bench.study.process_pool import SilentDisplay
from dsgd_bench.study.simulation import simulate_study
from dsgd_bench.trace.reader import open_trace
from dsgd_bench.trial.run import TrialRun
from tests.support.paths import ROOT

SECONDS, STEPS = 0.01, 6
TABLES = {
    "study": {"ranks": 3, "budget": {"steps": STEPS}},
    "problem": {"kind": "mlp", "data": "digits", "hidden": [4], "batch": 4},
    "algorithm": {"kind": "sgp"},
    "compute": {"mode": "emulated", "seconds": SECONDS},
    "measure": {"snapshots": 3, "sample": 64},
}
PARAMETERS = 10_007
BALLAST = {"compute.parameters": PARAMETERS}
SIXTEEN_BITS = {"algorithm.communication_dtype": "bfloat16"}

THROTTLED = {"compute.parameters": 1_000_000, "slowdown.links.bandwidth": 0.8e9}
TRANSFER_SECONDS = 0.04
"""The time of one float32 model on those links."""

COMPRESSING = {
    *("allreduce-compressed", "ef21", "powersgd", "choco", "sparta"),
    *("sgp-compressed", "adpsgd-quantized"),
}


@pytest.fixture
def run(tmp_path):
    """Return a function that runs a trial as MPI ranks do, but in virtual time."""

    def run_trial(changes, bytes_per_second=1e18):
        (trial,) = read_study(TABLES, changes).trials
        folder = Path(mkdtemp(dir=tmp_path))
        network = AdversarialNetwork(latency=1e-6, bandwidth=bytes_per_second)
        world = World(trial.ranks, network)
        world.run(TrialRun(trial, folder, "toy", "none", {}))
        return open_trace(folder / "trace.h5")

    return run_trial


@pytest.fixture
def simulate(tmp_path):
    def simulate_trial(changes):
        folder = Path(mkdtemp(dir=tmp_path))
        study = with_simulated_network(read_study(TABLES, changes))
        simulate_study(study, folder, SilentDisplay())
        return open_trace(next(folder.rglob("trace.h5")))

    return simulate_trial


@pytest.mark.slow
@pytest.mark.parametrize(
    "changes",
    [
        {"study.ranks": 1},
        {"optimizer.momentum": 0.8, "optimizer.clip": 0.5, "study.ranks": 2},
        {"optimizer.kind": "adamw", "optimizer.weight_decay": 0.1},
        {"algorithm.kind": "allreduce-bucketed", "compute.accumulation": 3},
        {"algorithm.kind": "allreduce-bucketed", "algorithm.buckets": 8} | SIXTEEN_BITS,
        {"algorithm.kind": "odsgd-colocated", "algorithm.warmup": 1},
        {"algorithm.kind": "ssgd", "algorithm.servers": 2, "study.ranks": 4},
        {"measure.evaluate_every": 0.02},
        {
            "failures.events": ["2,0,down", "4,0,up"],
            "failures.unit": "steps",
            "failures.stall_seconds": 0.01,
        },
    ],
    ids=str,
)
@pytest.mark.parametrize("runner", ["run", "simulate"])
def test_ballast_changes_no_loss(request, runner, changes):
    execute = request.getfixturevalue(runner)
    small, large = execute(changes), execute(changes | BALLAST)
    assert large.model_bytes == 4 * PARAMETERS
    np.testing.assert_allclose(large["loss"], small["loss"], rtol=1e-4)
    expected = summarize(small).quality.loss
    assert summarize(large).quality.loss == pytest.approx(expected, rel=1e-4)


@pytest.mark.slow
@pytest.mark.parametrize("ranks", [[], [1]], ids=["all links", "one link"])
@pytest.mark.parametrize(
    "form",
    [
        {"algorithm.kind": "allreduce-bucketed", "algorithm.buckets": 8},
        {"algorithm.kind": "odsgd-colocated", "algorithm.warmup": 0},
        *({"algorithm.kind": kind} for kind in ("osgp", "adpsgd-shared", "dasgd")),
    ],
    ids=lambda form: form["algorithm.kind"],
)
def test_software_links_agree_with_the_simulator(run, simulate, form, ranks):
    changes = form | BALLAST | SIXTEEN_BITS | {"study.ranks": 4}
    changes["study.budget.steps"] = 80
    changes["slowdown.links"] = {"bandwidth": 8e6, "ranks": ranks}
    # Beside far faster links, microseconds decide the races for AD-PSGD's locks.
    network = {"network.preset": DEFAULT_PRESET, "network.inter_node.bandwidth": 80e6}
    emulated = summarize(run(changes, bytes_per_second=10e6))
    simulated = summarize(simulate(changes | network))
    assert emulated.times.per_step == pytest.approx(simulated.times.per_step, rel=0.15)
    sent = simulated.traffic.bytes_out
    assert emulated.traffic.bytes_out == pytest.approx(sent, rel=0.15)


@pytest.mark.parametrize("runner", ["run", "simulate"])
def test_buckets_of_the_emulated_size_overlap(request, runner):
    changes = THROTTLED | {"algorithm.kind": "allreduce-bucketed", "study.ranks": 2}
    changes["algorithm.bucket_bytes"] = 1_000_000
    metrics = summarize(request.getfixturevalue(runner)(changes))
    first_bucket = SECONDS * (1 / 3 + 2 / 3 / 4)
    expected = first_bucket + TRANSFER_SECONDS
    assert metrics.times.per_step == pytest.approx(expected, rel=0.02)


@pytest.mark.parametrize(
    ("changes", "step_seconds"),
    [
        ({}, SECONDS + TRANSFER_SECONDS),
        (SIXTEEN_BITS, SECONDS + TRANSFER_SECONDS / 2),
        ({"algorithm.kind": "osgp"}, TRANSFER_SECONDS),
        ({"algorithm.kind": "allreduce"}, SECONDS + 4 / 3 * TRANSFER_SECONDS),
        ({"algorithm.kind": "dasgd"}, SECONDS),
        ({"study.ranks": 1}, SECONDS),
        ({"study.ranks": 128}, SECONDS + TRANSFER_SECONDS),
    ],
    ids=str,
)
def test_estimated_duration_includes_transfers(changes, step_seconds):
    (cost,) = plan.estimate_costs(read_study(TABLES, THROTTLED | changes))
    training = cost.seconds - plan.TRIAL_OVERHEAD_SECONDS
    assert training == pytest.approx(STEPS * step_seconds, rel=1e-3)


@pytest.mark.parametrize("kind", ALGORITHMS)
def test_only_compression_is_rejected(kind):
    changes = BALLAST | {"algorithm.kind": kind, "study.ranks": 4}
    has_codec = "codec" in ALGORITHMS[kind].settings
    if has_codec:
        assert read_study(TABLES, changes | {"algorithm.codec": "fp16"}).trials
        changes["algorithm.codec"] = "topk"
    if has_codec or kind in COMPRESSING:
        with pytest.raises(ConfigError, match="falsify the compression"):
            read_study(TABLES, changes)
    else:
        assert read_study(TABLES, changes).trials


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"compute.parameters": 309}, "already has 310"),
        ({"compute.parameters": 309, "network.preset": "cloud-tcp"}, "already has 310"),
        ({"compute.parameters": 10**9}, "fewer --parameters"),
        (BALLAST | {"network.wire_bytes": 10**6}, "both give the size"),
        (BALLAST | {"compute.mode": "measured"}, "add --gradient-time"),
    ],
)
def test_bad_size_is_rejected_before_any_trial(changes, message, monkeypatch):
    monkeypatch.setattr(environment, "available_memory", lambda: 2**33)
    with pytest.raises(ConfigError, match=message):
        plan.check(read_study(TABLES, changes), Machine())


def test_a_plugin_is_padded_only_if_it_is_elementwise(tmp_path):
    declared, silent = ROOT / "configs/own/my_sgd.py", tmp_path / "my_sgd.py"
    silent.write_text(declared.read_text().replace("elementwise=True,", ""))
    study = read_study(TABLES, BALLAST | {"algorithm.kind": f"{declared}:my_sgd"})
    assert {trial.compute.parameters for trial in study.trials} == {PARAMETERS}
    with pytest.raises(ConfigError, match="does not declare Facts"):
        read_study(TABLES, BALLAST | {"algorithm.kind": f"{silent}:my_sgd"})


@pytest.mark.parametrize(
    ("network", "name"),
    [
        ({}, DEFAULT_PRESET),
        ({"ranks_per_node": 2}, DEFAULT_PRESET),
        ({"preset": "cloud-tcp"}, "cloud-tcp"),
        ({"inter_node": {"bandwidth": 1e9}}, ""),
    ],
)
def test_message_size_keeps_the_network(network, name):
    (trial,) = read_study(
        TABLES | {"network": network | {"wire_bytes": 10**6}}, {}
    ).trials
    assert trial.network.name == name
    assert trial.network.inter_node.bandwidth > 0

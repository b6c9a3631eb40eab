"""The buckets, transfer times and gradient times of a group, from chosen inputs."""

from contextlib import nullcontext
from types import SimpleNamespace

import numpy as np
import pytest

from dsgd_bench import problems
from dsgd_bench.config import read_study
from dsgd_bench.config.groups import group_size
from dsgd_bench.spec.trial import ProblemSpec
from dsgd_bench.study import simulation
from dsgd_bench.study.progress import SilentDisplay
from dsgd_bench.trace import open_trace
from dsgd_bench.trial import gradient_time
from dsgd_bench.trial.groups.group_buckets import GroupBuckets, bucket_length
from dsgd_bench.trial.groups.slowest_member import SlowestMember
from dsgd_bench.trial.loading import worker_batches
from tests.support.studies.grouped_studies import TABLES, grouped_study, simulate_all

LAYERED = ProblemSpec(kind="message", settings={"layers": 16})
STRAGGLER = {"slowdown.kind": "constant", "slowdown.ranks": [2], "slowdown.factor": 4}


@pytest.mark.parametrize(
    ("size", "scale", "length"),
    [
        (1000, 1.0, 1000),
        (2**18, 1.0, 2**16),
        (2**20, 1.0, 2**17),
        (2**15, 8.0, 2**13),
    ],
)
def test_a_bucket_has_an_eighth_of_the_gradient_and_at_least_256_kib(
    size, scale, length
):
    g = np.empty(size, np.float32)
    assert bucket_length(LAYERED, g, scale) == length
    assert bucket_length(ProblemSpec(kind="quadratic"), g, scale) == size


class RecordedTransport:
    """A `GroupTransport` that lists its calls, and whose averages end at once."""

    def __init__(self):
        self.ledger = SimpleNamespace(in_group=nullcontext, now=lambda: 0.0)
        self.started, self.blocking, self.waits = [], [], 0

    def start_average(self, _, part):
        self.started.append((part.start, part.stop))

    def wait_for_average(self, _timeout=None):
        self.waits += 1
        return True

    def average(self, _, part):
        assert self.waits == len(self.started)
        self.blocking.append((part.start, part.stop))


@pytest.mark.parametrize("has_callback", [False, True])
@pytest.mark.parametrize(
    ("length", "started", "last"),
    [(4, [(6, 10), (2, 6)], (0, 2)), (5, [(4, 10)], (0, 4)), (10, [], (0, 10))],
)
def test_a_bucket_starts_once_it_is_full_and_the_last_one_blocks(
    length, started, last, has_callback
):
    transport, ready = RecordedTransport(), []
    callback = ready.append if has_callback else None
    with GroupBuckets(transport, np.zeros(10), length, callback) as buckets:
        for start in 8, 6, 4, 2, 0:
            buckets(slice(start, start + 2))
    assert (transport.started, transport.blocking) == (started, [last])
    expected = [*started, last] if has_callback else []
    assert [(part.start, part.stop) for part in ready] == expected


@pytest.mark.parametrize(("worker", "factor"), [(0, 1), (1, 4), (2, 1)])
def test_a_straggler_slows_only_its_own_group(worker, factor):
    (trial,) = grouped_study(STRAGGLER | {"compute.accumulation": 4}).trials
    group = SlowestMember(trial, worker)
    work = group.seconds(0)
    assert group.factor(0) == pytest.approx(factor)
    assert group.mean_factor(0, 0.0, work) == pytest.approx(factor)
    assert group.factor_before_last(0, 0.0, work) == pytest.approx(factor * 3 / 4)


@pytest.mark.parametrize(
    ("own", "other", "slowed"), [(2.0, 1.0, 8.0), (1.0, 2.0, 4.0), (1.0, 5.0, 5.0)]
)
def test_a_group_waits_for_the_slower_of_its_straggler_and_its_other_rank(
    own, other, slowed, monkeypatch
):
    def create_times(*_, rank, **__):
        return SimpleNamespace(seconds=lambda _: {2: own, 3: other}[rank])

    monkeypatch.setattr(gradient_time, "for_rank", create_times)
    (trial,) = grouped_study(STRAGGLER | {"compute.accumulation": 2}).trials
    group = SlowestMember(trial, 1)
    work = group.seconds(0)
    assert work == max(own, other)
    assert work * group.factor(0) == pytest.approx(slowed)
    assert work * group.mean_factor(0, 0.0, work) == pytest.approx(slowed)
    assert work * group.factor_before_last(0, 0.0, work) == pytest.approx(slowed / 2)


@pytest.mark.parametrize(("size", "depth"), [(3, 2), (4, 2), (5, 3)])
def test_a_transfer_takes_its_bytes_and_one_latency_per_level_of_the_tree(
    size, depth, tmp_path
):
    link = {"bandwidth": 8e9, "latency": 1e-4, "overhead": 0.0}
    changes = {"study.ranks": size, "study.ranks_per_worker": size}
    changes |= {"network.ranks_per_node": size, "network.intra_node": link}
    (trace,) = simulate_all(tmp_path, changes | {"network.wire_bytes": 10**6})
    np.testing.assert_allclose(trace["group"], 2 * (1e-3 + depth * 1e-4))
    np.testing.assert_allclose(trace["group_bytes"], 2 * (size - 1) * 1e6)
    np.testing.assert_allclose(trace["samples"], 2 * size)


@pytest.mark.parametrize("accumulation", [1, 2])
def test_pipelined_transfers_hide_behind_one_forward_and_one_backward_pass(
    accumulation, tmp_path
):
    """Both transfers take 20 ms; a pass of 10 ms hides seven of its eight stages."""
    link = {"bandwidth": 4e8, "latency": 0.0, "overhead": 0.0}
    changes = {"study.ranks": 2, "compute.accumulation": accumulation}
    changes |= {"network.intra_node": link, "network.overlap_in_groups": True}
    (trace,) = simulate_all(tmp_path, changes | {"network.wire_bytes": 10**6})
    np.testing.assert_allclose(trace["group"], 0.04 - 7 / 8 * 0.01)


def test_a_group_of_separate_gradients_trains_like_one_batch(tmp_path, monkeypatch):
    changes = {
        "study.ranks": 3,
        "study.ranks_per_worker": 3,
        "network.ranks_per_node": 3,
    }
    (whole,) = simulate_all(tmp_path / "whole", changes)
    target = "dsgd_bench.trial.groups.simulated_group.is_separable"
    monkeypatch.setattr(target, lambda _: False)
    (sliced,) = simulate_all(tmp_path / "sliced", changes)
    np.testing.assert_allclose(sliced["loss"], whole["loss"])


def test_each_rank_of_a_group_normalizes_its_own_batch(tmp_path):
    problem = {"kind": "mlp", "data": "digits", "hidden": [4], "batch": 4}
    changes = {"study.ranks": 2, "study.budget.steps": 1}
    study = read_study(TABLES | {"problem": problem | {"batch_norm": True}}, changes)
    (trial,) = study.trials
    simulation.simulate_study(study, tmp_path, SilentDisplay())
    (path,) = tmp_path.glob("*/*/trace.h5")

    model = problems.make(trial.problem, trial.seed)
    x, g = model.initial(), model.initial()
    batches = worker_batches(trial, model, 0, 1).indices(0).reshape(2, 4)
    expected = np.mean([model.gradient(x, batch, g) for batch in batches])
    assert open_trace(path)["loss"][0, 0] == pytest.approx(expected)


@pytest.mark.parametrize(
    ("value", "nodes", "size"),
    [("node", [4, 4], 4), ("node", [16], 8), ("node", [], 8), (2, [3, 5], 2)],
)
def test_a_node_is_a_group_of_at_most_all_ranks(value, nodes, size):
    assert group_size(value, 8, nodes, "key") == size

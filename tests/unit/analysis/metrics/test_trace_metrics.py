"""Metrics extracted from one trace."""

import msgspec
import numpy as np
import pytest

from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.spec.trial import MeasureSpec
from tests.support.runs import synthetic
from tests.support.runs.run_metrics import OVERHEAD_SECONDS, metrics_of
from tests.support.runs.synthetic import (
    BATCH,
    COMPUTE_SECONDS,
    EPOCH_SAMPLES,
    LOSS_DECAY_SAMPLES,
    MODEL_BYTES,
    TRANSFER_SECONDS,
)


def test_time_per_epoch_uses_total_throughput():
    together = EPOCH_SAMPLES * (COMPUTE_SECONDS * 10 + OVERHEAD_SECONDS) / (4 * BATCH)
    assert metrics_of(factor=10).times.per_epoch == pytest.approx(together)
    apart = EPOCH_SAMPLES / (
        3 * BATCH / (COMPUTE_SECONDS + OVERHEAD_SECONDS)
        + BATCH / (COMPUTE_SECONDS * 10 + OVERHEAD_SECONDS)
    )
    assert metrics_of("adpsgd", factor=10).times.per_epoch == pytest.approx(apart)


def test_legacy_target_is_the_first_evaluation_point_below_it():
    run = metrics_of()
    rate = 4 * BATCH / (COMPUTE_SECONDS + OVERHEAD_SECONDS)
    exact = LOSS_DECAY_SAMPLES / rate * np.log(2.3 / 0.5)
    between = 4.0 / 19
    assert run.reached
    assert exact <= run.target.seconds < exact + between
    assert run.trial.target == "loss ≤ 0.5"
    assert run.target.resolution == pytest.approx(between)


def test_accuracy_target_is_reached_from_below():
    spec = synthetic.make_trial()
    accurate = MeasureSpec(target_accuracy=0.7)
    trace = synthetic.make_trace(spec)
    trace.trial = msgspec.structs.replace(spec, measure=accurate)
    run = summarize(trace)
    first = np.flatnonzero(trace["accuracy_of_mean"] >= 0.7)[0]
    assert run.target.seconds == trace["moment_time"][first]


def test_missed_target_has_no_time():
    run = metrics_of(target=1e-6)
    assert run.target.seconds is None
    assert not run.reached
    assert run.times.per_epoch is not None


def test_crashed_run_has_no_times():
    trace = synthetic.make_trace(synthetic.make_trial())
    trace.status = "crashed"
    run = summarize(trace)
    assert (run.target.seconds, run.times.per_epoch) == (None, None)


def test_time_fractions_are_pooled_over_ranks():
    shares = metrics_of(factor=10).times.shares
    # One rank of four is slowed; the other three wait for its injected delay.
    step = COMPUTE_SECONDS * 10 + OVERHEAD_SECONDS
    assert shares["compute"] == pytest.approx(COMPUTE_SECONDS / step)
    assert shares["injected"] == pytest.approx(9 * COMPUTE_SECONDS / step / 4)
    assert shares["waiting"] == pytest.approx(9 * COMPUTE_SECONDS / step * 3 / 4)
    assert shares["transfer"] == pytest.approx(TRANSFER_SECONDS / step)
    assert sum(shares.values()) == pytest.approx(1.0)


def test_blocked_time_is_waiting_plus_transfer():
    run = metrics_of(factor=10)
    steps = run.times.steps_per_rank[0]
    assert run.times.blocked == pytest.approx(
        steps * (0.75 * 9 * COMPUTE_SECONDS + TRANSFER_SECONDS)
    )


def test_traffic_exchanges_and_staleness_are_per_step():
    run = metrics_of("adpsgd", factor=10)
    assert run.traffic.bytes_out == pytest.approx(MODEL_BYTES)
    assert run.traffic.messages == pytest.approx(1.0)
    assert run.traffic.exchanges == pytest.approx(1.0)
    slow, *others = run.times.steps_per_rank
    assert slow < others[0] == others[1] == others[2]
    # rank 0's gradients miss ten of each other worker's; theirs hardly miss rank 0's
    assert run.staleness.per_rank == pytest.approx((30.0, 2.5, 2.5, 2.5))
    mean = (30.0 * slow + 2.5 * sum(others)) / (slow + sum(others))
    assert (run.staleness.mean, run.staleness.maximum) == (pytest.approx(mean), 30.0)


def test_servers_are_counted_separately_from_workers():
    run = metrics_of("asgd", ranks=5, settings={"servers": 2})
    assert (run.trial.workers, run.trial.servers, len(run.times.steps_per_rank)) == (
        3,
        2,
        3,
    )
    assert run.traffic.bytes_out == pytest.approx(MODEL_BYTES)
    assert run.traffic.server_out == pytest.approx(MODEL_BYTES)
    assert run.traffic.server_in == pytest.approx(MODEL_BYTES)
    # the synthetic servers only wait, and the workers never do
    assert run.times.shares["waiting"] == pytest.approx(0.0)
    assert run.staleness.mean == 2.0
    assert run.times.per_epoch == pytest.approx(
        EPOCH_SAMPLES * (COMPUTE_SECONDS + OVERHEAD_SECONDS) / (3 * BATCH)
    )
    assert metrics_of("asgd", ranks=5).traffic.server_in is not None
    assert metrics_of().traffic.server_in is None


def test_finishing_a_synchronous_run_early_is_not_faster():
    trace = synthetic.make_trace(synthetic.make_trial("dpsgd"))
    exact = summarize(trace).times.per_epoch
    trace.arrays["elapsed"][1:] *= 0.7
    assert summarize(trace).times.per_epoch == exact


def test_epochs_to_target_count_the_samples_of_all_workers():
    trace = synthetic.make_trace(synthetic.make_trial())
    run = summarize(trace)
    rate = 4 * BATCH / (COMPUTE_SECONDS + OVERHEAD_SECONDS)
    assert run.target.epochs == pytest.approx(run.target.seconds * rate / EPOCH_SAMPLES)
    assert run.target.steps == pytest.approx(run.target.seconds * rate / (4 * BATCH))
    assert metrics_of(target=1e-6).target.epochs is None


def test_extremes_of_distance_and_weights_are_kept():
    trace = synthetic.make_trace(synthetic.make_trial("sgp"))
    trace.arrays["consensus_distance"][3] = 0.7
    trace.arrays["weight"][1, 5] = 0.25
    run = summarize(trace)
    assert (run.quality.max_distance, run.quality.distance) == (0.7, 0.0)
    assert (run.weights.minimum, run.weights.maximum) == (0.25, 1.0)
    assert run.weights.sum_error == pytest.approx(0.75 / 4)
    assert (
        metrics_of("osgp").weights.sum_error is None
    )  # its workers are not in lockstep
    assert metrics_of().weights.minimum is None


def test_straggler_is_the_worst_and_most_awaited_rank():
    run = metrics_of(factor=10)
    assert (run.times.worst_rank, run.times.waited_for) == (0, 0)
    assert metrics_of("adpsgd", factor=10).times.waited_for is None


def test_diverged_run_has_no_final_loss():
    trace = synthetic.make_trace(synthetic.make_trial())
    trace.status = "diverged"
    trace.arrays["loss_of_mean"][-3:] = np.nan
    run = summarize(trace)
    assert run.quality.loss is None
    assert len(run.quality.curve) == len(trace["moment_time"]) - 3

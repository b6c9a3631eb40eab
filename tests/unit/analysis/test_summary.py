from dataclasses import replace

import msgspec
import numpy as np
import pytest

from dsgd_bench.analysis.aggregation import group_runs, summarize
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.analysis.metrics import straggler
from dsgd_bench.analysis.metrics.staleness import loose_set_staleness
from dsgd_bench.analysis.stats.paired import Significance
from dsgd_bench.report.tables import results
from dsgd_bench.spec.trial import MeasureSpec, OptimizerSpec
from tests.support import synthetic
from tests.support.synthetic import (
    BATCH,
    COMPUTE_SECONDS,
    EPOCH_SAMPLES,
    LOSS_DECAY_SAMPLES,
    MODEL_BYTES,
    OTHER_SECONDS,
    TRANSFER_SECONDS,
    UPDATE_SECONDS,
)

OVERHEAD_SECONDS = TRANSFER_SECONDS + UPDATE_SECONDS + OTHER_SECONDS


def metrics_of(kind="allreduce", *, moments=20, **settings):
    return summarize(
        synthetic.make_trace(synthetic.make_trial(kind, **settings), moments=moments)
    )


def test_the_time_per_epoch_is_samples_over_the_summed_rates_of_the_ranks():
    together = EPOCH_SAMPLES * (COMPUTE_SECONDS * 10 + OVERHEAD_SECONDS) / (4 * BATCH)
    assert metrics_of(factor=10).times.per_epoch == pytest.approx(together)
    apart = EPOCH_SAMPLES / (
        3 * BATCH / (COMPUTE_SECONDS + OVERHEAD_SECONDS)
        + BATCH / (COMPUTE_SECONDS * 10 + OVERHEAD_SECONDS)
    )
    assert metrics_of("adpsgd", factor=10).times.per_epoch == pytest.approx(apart)


def test_the_target_is_reached_at_the_first_judged_moment_below_it():
    row = metrics_of()
    rate = 4 * BATCH / (COMPUTE_SECONDS + OVERHEAD_SECONDS)
    exact = LOSS_DECAY_SAMPLES / rate * np.log(2.3 / 0.5)
    between = 4.0 / 19
    assert row.reached
    assert exact <= row.target.seconds < exact + between
    assert row.trial.target == "loss ≤ 0.5"
    assert row.target.resolution == pytest.approx(between)


def test_a_target_of_accuracy_is_reached_from_below():
    spec = synthetic.make_trial()
    accurate = MeasureSpec(target_accuracy=0.7)
    trace = synthetic.make_trace(spec)
    trace.trial = msgspec.structs.replace(spec, measure=accurate)
    row = summarize(trace)
    first = np.flatnonzero(trace["accuracy_of_mean"] >= 0.7)[0]
    assert row.target.seconds == trace["moment_time"][first]


def test_a_run_that_never_got_there_has_no_time_to_target():
    row = metrics_of(target=1e-6)
    assert row.target.seconds is None
    assert not row.reached
    assert row.times.per_epoch is not None


def test_a_crashed_run_has_neither_time():
    trace = synthetic.make_trace(synthetic.make_trial())
    trace.status = "crashed"
    row = summarize(trace)
    assert (row.target.seconds, row.times.per_epoch) == (None, None)


def test_the_shares_are_those_of_the_ranks_summed_time():
    shares = metrics_of(factor=10).times.shares
    # One rank of four is slowed; the other three wait for its injected delay.
    step = COMPUTE_SECONDS * 10 + OVERHEAD_SECONDS
    assert shares["compute"] == pytest.approx(COMPUTE_SECONDS / step)
    assert shares["injected"] == pytest.approx(9 * COMPUTE_SECONDS / step / 4)
    assert shares["waiting"] == pytest.approx(9 * COMPUTE_SECONDS / step * 3 / 4)
    assert shares["transfer"] == pytest.approx(TRANSFER_SECONDS / step)
    assert sum(shares.values()) == pytest.approx(1.0)


def test_blocked_is_waiting_and_moving_per_rank():
    row = metrics_of(factor=10)
    steps = row.times.steps_per_rank[0]
    assert row.times.blocked == pytest.approx(
        steps * (0.75 * 9 * COMPUTE_SECONDS + TRANSFER_SECONDS)
    )


def test_traffic_exchanges_and_staleness_are_per_step():
    row = metrics_of("adpsgd", factor=10)
    assert row.traffic.bytes_out == pytest.approx(MODEL_BYTES)
    assert row.traffic.messages == pytest.approx(1.0)
    assert row.traffic.exchanges == pytest.approx(1.0)
    slow, *others = row.times.steps_per_rank
    assert slow < others[0] == others[1] == others[2]
    # rank 0's gradients miss ten of each other worker's; theirs hardly miss rank 0's
    assert row.staleness.per_rank == pytest.approx((30.0, 2.5, 2.5, 2.5))
    mean = (30.0 * slow + 2.5 * sum(others)) / (slow + sum(others))
    assert (row.staleness.mean, row.staleness.maximum) == (pytest.approx(mean), 30.0)


def test_only_workers_are_counted_and_servers_told_apart():
    row = metrics_of("asgd", ranks=5, settings={"servers": 2})
    assert (row.trial.workers, row.trial.servers, len(row.times.steps_per_rank)) == (
        3,
        2,
        3,
    )
    assert row.traffic.bytes_out == pytest.approx(MODEL_BYTES)
    assert row.traffic.server_out == pytest.approx(MODEL_BYTES)
    assert row.traffic.server_in == pytest.approx(MODEL_BYTES)
    # the synthetic servers only wait, and the workers never do
    assert row.times.shares["waiting"] == pytest.approx(0.0)
    assert row.staleness.mean == 2.0
    assert row.times.per_epoch == pytest.approx(
        EPOCH_SAMPLES * (COMPUTE_SECONDS + OVERHEAD_SECONDS) / (3 * BATCH)
    )
    assert metrics_of("asgd", ranks=5).traffic.server_in is not None
    assert metrics_of().traffic.server_in is None


def test_a_slow_server_slows_no_worker():
    spec = synthetic.make_trial("asgd", factor=10)
    slowdown = msgspec.structs.replace(spec.slowdown, ranks=(3,))
    row = summarize(
        synthetic.make_trace(msgspec.structs.replace(spec, slowdown=slowdown))
    )
    assert row.trial.slow == ()
    assert metrics_of("asgd", factor=10).trial.slow == (0,)


def test_whoever_is_ahead_at_the_end_of_a_synchronous_run_was_not_faster():
    trace = synthetic.make_trace(synthetic.make_trial("dpsgd"))
    exact = summarize(trace).times.per_epoch
    trace.arrays["elapsed"][1:] *= 0.7
    assert summarize(trace).times.per_epoch == exact


def test_epochs_to_the_target_are_the_samples_of_all_until_then():
    trace = synthetic.make_trace(synthetic.make_trial())
    row = summarize(trace)
    rate = 4 * BATCH / (COMPUTE_SECONDS + OVERHEAD_SECONDS)
    assert row.target.epochs == pytest.approx(row.target.seconds * rate / EPOCH_SAMPLES)
    assert metrics_of(target=1e-6).target.epochs is None


def test_the_widest_distance_and_the_extreme_weights_are_kept():
    trace = synthetic.make_trace(synthetic.make_trial("sgp"))
    trace.arrays["consensus_distance"][3] = 0.7
    trace.arrays["weight"][1, 5] = 0.25
    row = summarize(trace)
    assert (row.quality.max_distance, row.quality.distance) == (0.7, 0.0)
    assert (row.weights.minimum, row.weights.maximum) == (0.25, 1.0)
    assert row.weights.sum_error == pytest.approx(0.75 / 4)
    assert (
        metrics_of("osgp").weights.sum_error is None
    )  # its workers are not in lockstep
    assert metrics_of().weights.minimum is None


# --- loose set-staleness: gradients that any worker is missing


def test_alone_there_is_nothing_that_another_one_lacks():
    created = np.arange(5.0)[None]
    assert (loose_set_staleness(created, created + 0.5, np.zeros((1, 5))) == 0).all()


@pytest.mark.parametrize("size", [2, 3, 8])
def test_in_lock_step_any_worker_lacks_none_to_n_minus_one(size):
    """With K = 1 and delivery within the round, staleness is the position in it."""
    rounds = np.arange(6.0)
    created = rounds + np.arange(size)[:, None] / 100
    delivered = np.tile(rounds + 1, (size, 1))
    result = loose_set_staleness(created, np.tile(rounds + 0.5, (size, 1)), delivered)
    np.testing.assert_array_equal(result, [*range(size)] * 6)


def test_gradients_that_are_never_delivered_pile_up():
    created = np.array([[1.0, 2.0, np.nan], [1.5, 2.5, 3.5]])
    delivered = np.where(np.isfinite(created), 0.0, np.nan)
    result = loose_set_staleness(created, created + 0.1, delivered)
    np.testing.assert_array_equal(result, [0, 1, 2, 3, 4])


def test_a_worker_with_rare_sums_keeps_all_others_behind():
    """The second worker sends after three gradients; all delivery is immediate."""
    created = np.array([[1.0, 2.0, 3.0, 4.0], [1.5, 2.5, 3.5, 4.5]])
    delivered = np.array([[1.0, 2.0, 3.0, 4.0], [0.0, 0.0, 3.0, 3.0]])
    result = loose_set_staleness(created, created + 0.1, delivered)
    np.testing.assert_array_equal(result, [0, 0, 1, 1, 2, 2, 0, 0])


def test_without_counts_of_what_arrived_nothing_is_told():
    created = np.ones((2, 3))
    assert loose_set_staleness(created, created, np.full((2, 3), np.nan)).size == 0
    assert metrics_of("adpsgd").staleness.loose_max is None
    assert metrics_of("dasgd").staleness.loose_max is not None


def test_the_slow_rank_is_the_worst_and_the_one_waited_for():
    row = metrics_of(factor=10)
    assert (row.times.worst_rank, row.times.waited_for) == (0, 0)
    assert metrics_of("adpsgd", factor=10).times.waited_for is None


def test_a_diverged_run_has_no_final_loss():
    trace = synthetic.make_trace(synthetic.make_trial())
    trace.status = "diverged"
    trace.arrays["loss_of_mean"][-3:] = np.nan
    row = summarize(trace)
    assert row.quality.loss is None
    assert len(row.quality.curve) == len(trace["moment_time"]) - 3


def test_repeats_form_a_group_and_failures_are_counted_in_it():
    rows = [metrics_of("adpsgd", repeat=r, target=0.5) for r in range(3)]
    trace = synthetic.make_trace(synthetic.make_trial("adpsgd", repeat=3))
    trace.status = "crashed"
    (group,) = group_runs([*rows, summarize(trace)])
    assert (group.reached, len(group.rows)) == (3, 4)
    assert group.statuses["crashed"] == 1
    assert len(group.times) == 3


def test_points_that_differ_in_a_setting_are_different_groups():
    spec = synthetic.make_trial()
    faster = msgspec.structs.replace(spec, optimizer=OptimizerSpec(lr=0.2))
    rows = [summarize(synthetic.make_trace(each)) for each in (spec, faster)]
    lines = compare_configs(group_runs(rows))
    assert [line.algorithm for line in lines] == [
        "allreduce, lr 0.1",
        "allreduce, lr 0.2",
    ]


@pytest.mark.parametrize("factor", [1.0, 2.0, 10.0, 100.0])
def test_the_model_of_a_slow_rank_counts_rates_or_waits(factor):
    rates = 15 + 1 / factor
    free = straggler.predicted_slowdown(16, 1, factor, synchronous=False)
    assert free == pytest.approx(16 / rates)
    assert straggler.predicted_slowdown(16, 1, factor, synchronous=True) == factor


def test_lines_are_compared_with_allreduce_and_with_the_own_unslowed_time():
    rows = [
        metrics_of(kind, factor=factor, ranks=16, repeat=repeat, moments=400)
        for kind in ("allreduce", "adpsgd")
        for factor in (1.0, 10.0)
        for repeat in range(2)
    ]
    lines = {
        (line.group.first.trial.algorithm, line.group.first.trial.slow_factor): line
        for line in compare_configs(group_runs(rows))
    }
    waits, free = lines["allreduce", 10.0], lines["adpsgd", 10.0]
    slow, fast = (
        COMPUTE_SECONDS * 10 + OVERHEAD_SECONDS,
        COMPUTE_SECONDS + OVERHEAD_SECONDS,
    )
    assert waits.relative_to_baseline.value == pytest.approx(slow / fast)
    assert free.relative_to_baseline.value == pytest.approx(16 / (15 + fast / slow))
    assert (waits.predicted_slowdown, free.predicted_slowdown) == (
        10.0,
        pytest.approx(16 / 15.1),
    )
    assert waits.is_reference
    assert waits.relative_to_reference is None
    ratio = free.group.time_to_target.value / waits.group.time_to_target.value
    assert free.relative_to_reference.value == pytest.approx(ratio)
    assert free.relative_to_reference.value < 0.2


@pytest.mark.parametrize("repeats", [1, 6])
def test_the_table_says_what_the_repeats_tell_and_how_many_more_would(repeats):
    kinds = ("allreduce", "adpsgd")
    once = [metrics_of(kind, factor=10.0, ranks=16, moments=400) for kind in kinds]
    rows = [
        replace(row, trial=replace(row.trial, repeat=repeat, seed=repeat))
        for row in once
        for repeat in range(repeats)
    ]
    lines = compare_configs(group_runs(rows))
    table = results.results_table(lines)
    place = [column.name for column in table.columns].index(results.SPEEDUP_HEADER)
    against = table.cells[1][place]
    notes = " ".join(results.notes(table, lines))
    heads = [column.unit for column in results.details_table(lines).columns]
    points = results.details_table(lines).cells[1][heads.index("accuracy points")]
    theirs, own = (row.quality.accuracy for row in once)
    shown = f"{100 * (own - theirs):+.1f}"
    assert points == (shown if repeats == 1 else f"{shown} [{shown}, {shown}]")
    if repeats == 1:
        assert lines[1].significance is Significance.INCONCLUSIVE
        assert "faster?" in against
        assert "about 5 more repeats would" in notes
    else:
        assert lines[1].significance is Significance.FASTER
        assert "?" not in against + notes


def test_the_papers_ratios_stand_beside_the_papers_setting_only():
    def papers(ranks, factor, kind="adpsgd-overlapped"):
        (group,) = group_runs([metrics_of(kind, factor=factor, ranks=ranks)])
        return straggler.paper_slowdown(group)

    assert papers(16, 10.0) == pytest.approx(1.33 / 1.22)
    assert papers(16, 100.0, "allreduce") == pytest.approx(100.4 / 1.47)
    assert papers(16, 1.0) == 1.0
    assert papers(16, 3.0) is None
    assert papers(4, 10.0) is None


def test_an_optimizer_of_its_own_keeps_no_algorithm_from_the_only_reference():
    def row(kind, lr):
        spec, own = synthetic.make_trial(kind), OptimizerSpec(lr=lr)
        return summarize(
            synthetic.make_trace(msgspec.structs.replace(spec, optimizer=own))
        )

    rows = [row("allreduce", 0.1), row("eamsgd", 0.3)]
    first, second = compare_configs(group_runs(rows))
    assert second.reference is first.group
    *_, last = compare_configs(group_runs([*rows, row("allreduce", 0.2)]))
    assert last.reference is None


def test_without_a_target_points_are_compared_by_time_per_epoch():
    rows = [metrics_of(kind, target=None) for kind in ("allreduce", "adpsgd")]
    first, second = compare_configs(group_runs(rows))
    assert first.is_reference
    assert second.relative_to_reference.value == pytest.approx(1.0)

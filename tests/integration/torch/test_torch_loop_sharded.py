"""`DistributedOptimizer` on models that ``fully_shard`` has sharded, on four ranks."""

import pytest

from tests.support.processes.rank_jobs import check_cases

pytest.importorskip("torch", "2.6", reason="fully_shard is public from PyTorch 2.6 on")

pytestmark = [pytest.mark.slow, pytest.mark.timeout(660)]

CORE = (
    "sharded_allreduce_equals_hsdp",
    "shards_equal_unsharded_workers",
    "streaming_diloco_equals_unsharded_workers",
    "streaming_diloco_resumes_with_a_fragment_in_flight",
    "a_straggling_shard_loses_no_gradient",
    "evaluation_sees_the_current_shards",
    "the_example_trains_and_resumes",
    "unsupported_sharding_is_rejected",
)

FEATURES = (
    "distributed_checkpoints_keep_every_replica",
    "asynchronous_clipping_uses_the_whole_gradient",
    "a_rank_may_hold_only_empty_shards",
    "fsdp_options_equal_hsdp",
    "ordinary_loops_equal_fsdp",
    "weights_loaded_first_are_the_initial_model",
    "released_states_resume",
    "a_trace_shows_sharded_workers",
    "declared_plug_ins_run_on_shards",
    "baseline_scripts_take_the_same_steps",
    "recommended_scripts_train",
    "the_constructor_accepts_every_plan",
)

ALGORITHMS = (
    "every_listed_algorithm_is_elementwise",
    "asynchronous_shards_agree_on_every_pause",
)

FAILURES = {
    "evaluate_on_one_rank": "rank 0 began a forward pass without gradients, but rank 1",
    "overwrite_a_loaded_replica": "load the checkpoint before the block",
}


@pytest.mark.parametrize(
    ("ranks", "check"),
    check_cases(4, [*CORE, *FEATURES, *ALGORITHMS, *FAILURES]),
)
def test_two_workers_of_two_shards(job, ranks, check):
    if check not in FAILURES:
        job(ranks, "loop_sharded").check(check)
        return
    result = job(ranks, "loop_sharded").run(check)
    assert result.returncode, result.stdout + result.stderr
    assert FAILURES[check] in result.stderr
    assert "Traceback" not in result.stderr
    assert "not all ranks ended" not in result.stderr

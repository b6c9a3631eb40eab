"""`DistributedOptimizer` on GPUs, which are emulated with a CPU-only PyTorch."""

from importlib.util import find_spec

import pytest

from tests.support import emulated_cuda
from tests.support.processes.rank_jobs import check_cases

pytestmark = [pytest.mark.slow, pytest.mark.timeout(660)]

CHECKS = (
    "synchronous_algorithms_equal_the_cpu",
    "powersgd_copies_only_its_factors_to_the_host",
    "asynchronous_algorithms_run",
    "sixteen_bits_travel_with_and_without_nccl",
    "sixteen_bit_osgp_is_exact_on_gpus",
    "ranks_on_one_gpu_get_one_warning",
    "a_failed_test_of_ipc_gets_one_warning",
    "overlap_equals_the_cpu",
    "every_edit_of_a_gradient_is_noticed",
    "synchronizations_do_not_grow_with_the_layers",
    "the_benchmark_compares_every_variant_with_ddp",
    "the_benchmark_fails_if_ranks_do_not_average",
    "the_benchmark_needs_a_gpu_for_each_rank",
)
MUTATIONS = (
    "without_the_copy_before_the_checksum",
    "without_the_bucket_before_nccl",
    "without_the_hooks_before_the_step",
    "without_the_step_before_the_hooks",
    "without_the_gradient_before_its_check",
    "without_the_clipping_before_the_update",
    "without_the_average_before_its_repetition",
)

SHARDED = (
    "synchronous_algorithms_equal_whole_models_on_the_cpu",
    "unsharded_workers_equal_the_cpu",
    "mixed_precision_and_offloading_train",
    "asynchronous_algorithms_stay_near_allreduce",
    "synchronizations_do_not_grow_with_the_blocks",
)
ON_ROCM = (
    "synchronous_algorithms_equal_the_cpu",
    "asynchronous_algorithms_run_with_both_kinds_of_windows",
    "sixteen_bits_travel_through_rccl",
    "the_warning_of_a_shared_gpu_names_rccl",
)
ADAPTERS = "with_trainer", "with_lightning", "with_accelerate"
MISSING = [x for x in ("accelerate", "lightning", "transformers") if not find_spec(x)]


@pytest.mark.parametrize(("ranks", "check"), check_cases(2, CHECKS + MUTATIONS))
def test_on_gpus(gpu_job, ranks, check):
    if check in MUTATIONS and emulated_cuda.is_cuda_build():
        pytest.skip("real GPUs do not report races")
    gpu_job(ranks, "loop_gpu").check(check)


@pytest.mark.parametrize(("ranks", "check"), check_cases(4, SHARDED))
def test_sharded_on_gpus(gpu_job, ranks, check):
    gpu_job(ranks, "loop_gpu_sharded").check(check)


@pytest.mark.skipif(bool(MISSING), reason=f"the extras {MISSING} are not installed")
@pytest.mark.parametrize(("ranks", "check"), check_cases(2, ADAPTERS))
def test_adapters_on_gpus(gpu_job, ranks, check):
    gpu_job(ranks, "framework_gpu").check(check)


@pytest.mark.parametrize(("ranks", "check"), check_cases(2, ON_ROCM))
def test_on_emulated_amd_gpus(gpu_job, ranks, check):
    if reason := emulated_cuda.why_unavailable():
        pytest.skip(reason)
    gpu_job(ranks, "loop_rocm").check(check)

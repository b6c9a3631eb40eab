"""The standard benchmark's steps on emulated GPUs: work, memory and precision."""

import json

import pytest

from dsgd_bench.trial.standard.markers.marking import MAX_PARTS
from tests.support import emulated_cuda
from tests.support.processes.rank_jobs import check_cases
from tests.support.processes.user_scripts import run_module

pytest.importorskip("torch", reason="PyTorch is an extra, and not installed")

REASON = emulated_cuda.why_unavailable()
pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(660),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]

CHECKS = (
    "gradients_take_no_further_model",
    "problems_share_one_cache",
    "micro_batches_are_averaged_before_they_are_ready",
    "a_trial_returns_the_cache_of_earlier_ones",
    "the_memory_check_counts_activations",
    "parts_are_final_on_the_callbacks_stream",
    "mixed_precision_sets_type_layout_and_flags",
    "channels_last_only_permutes_the_gradient",
    "a_gpu_without_bfloat16_uses_float16",
    "the_recipe_keeps_its_model_vector_in_mixed_precision",
    "no_batch_size_is_autotuned_on_the_clock",
    "the_warm_up_tries_every_batch_size_and_changes_nothing",
    "ballast_changes_no_loss",
)

FIXED_SYNCHRONIZATIONS = 5
"""The loss, the update, and the reading, staging and writing of the markers."""

OWN_WORK = 12
"""An allowance for an algorithm's own kernels, and for the tasks of its helpers."""

NCCL_FORMS = "allreduce-bucketed", "odsgd-colocated"

CHUNKS_AWAITED = {"adpsgd-shared": 0, "odsgd-colocated": 0, "osgp": 25, "dasgd": 32}
"""Chunks of a model that are awaited in turn, since MPI reads or reuses the buffer."""


@pytest.mark.parametrize(("ranks", "check"), check_cases(2, CHECKS))
def test_gradients(gpu_job, ranks, check):
    gpu_job(ranks, "gpu_gradient_checks").check(check)


def test_a_step_does_no_more_work_than_its_algorithm_needs():
    output = run_module(2, "tests.support.gpu.gpu_step_counts", on_gpus=True)
    lines = (line.partition("counts: ")[2] for line in output.splitlines())
    rows = {row["form"]: row for row in map(json.loads, filter(None, lines))}
    assert len(rows) == 6
    for form, row in rows.items():
        models = 0.05 + (form not in NCCL_FORMS)  # the markers, and a staged model
        assert row["down"] <= models, row
        # DASGD receives several sums in a step if the other rank is faster.
        assert row["up"] <= models or form.startswith("dasgd"), row
        assert row["operators"] == rows["dasgd"]["operators"]
    bucketed = rows.pop("allreduce-bucketed")
    buckets = bucketed["all-reduces"]
    assert 4 <= buckets <= 8
    assert bucketed["during backward"] >= buckets - 1
    assert bucketed["synchronizations"] <= FIXED_SYNCHRONIZATIONS <= buckets
    assert bucketed["polled"] == buckets
    assert bucketed["kernels"] <= MAX_PARTS + buckets + 2
    for form, row in rows.items():
        chunks = CHUNKS_AWAITED[form.split()[0]] * max(1, row["up"])
        own = row["synchronizations"] - FIXED_SYNCHRONIZATIONS
        assert own <= OWN_WORK + chunks, row
        assert row["kernels"] <= OWN_WORK + chunks, row

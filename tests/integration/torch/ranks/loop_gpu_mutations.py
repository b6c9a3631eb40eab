"""Mutation tests: without any one synchronization, a check of `loop_gpu` fails."""

import sys
from functools import partial
from unittest import mock

import torch

from dsgd_bench.arrays import cuda
from dsgd_bench.pytorch.parameters import streams
from tests.integration.torch.ranks import gpus, loop_gpu_overlap, loop_overlap

SYNCHRONIZATIONS = {
    "the_copy_before_the_checksum": (
        streams,
        "order_after_torch",
        "queue_gradient_copy",
    ),
    "the_bucket_before_nccl": (cuda.SideStream, "follow", "_start"),
    "the_hooks_before_the_step": (cuda.SideStream, "join", "is_stale"),
    "the_step_before_the_hooks": (cuda.SideStream, "follow", "begin_step"),
    "the_gradient_before_its_check": (streams, "order_after_torch", "_add_to_checksum"),
    "the_clipping_before_the_update": (streams, "order_before_torch", "_parts"),
    "the_average_before_its_repetition": (streams, "order_before_torch", "parts"),
}
"""The owner and name of a function that orders work, and the caller that loses it."""


def check_removal(owner, name, caller):
    original = getattr(owner, name)

    def mutant(*arguments):
        if sys._getframe(1).f_code.co_name != caller:
            original(*arguments)

    with mock.patch.object(owner, name, mutant):
        loop_gpu_overlap.train(
            "cuda", loop_overlap.edited_through_data, max_grad_norm=0.01
        )
    torch.cuda.synchronize()
    assert gpus.take_races()


CHECKS = {
    f"without_{name}": partial(check_removal, *site)
    for name, site in SYNCHRONIZATIONS.items()
}

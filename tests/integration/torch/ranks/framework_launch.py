"""Checks of the framework adapters, which share one launch of two ranks.

``python -m MODULE CHECK...`` runs them; see `rank_checks`.
"""

import contextlib
import gc
import logging
import tempfile
from functools import partial
from pathlib import Path

import torch

from dsgd_bench.pytorch import init_process_group
from dsgd_bench.pytorch.job import world
from tests.integration.torch.ranks import (
    framework_balancing,
    framework_cases,
    framework_examples,
    rank_checks,
)


def run_in_folder(check):
    """Pass a check a path that all ranks share, and that does not exist yet."""
    with tempfile.TemporaryDirectory() as own:
        shared = world.connect().gather(own)[0]
        with contextlib.chdir(shared):
            check(Path(shared, check.__name__))
        assert not world.open_blocks()
        torch.distributed.barrier()


if __name__ == "__main__":
    logging.disable(logging.WARNING)
    gc.freeze()  # the frameworks collect garbage often, which the imports make slow
    init_process_group("gloo" if torch.cuda.is_available() else None)
    checks = (
        vars(framework_cases) | vars(framework_balancing) | vars(framework_examples)
    )
    rank_checks.main({name: partial(run_in_folder, checks[name]) for name in checks})

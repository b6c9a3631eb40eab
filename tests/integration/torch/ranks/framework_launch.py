"""Checks of the framework adapters that share one launch of two ranks.

``python -m MODULE FOLDER [CHECK...]`` prints a line for each
passed check. Importing the frameworks takes every rank many seconds. After the checks,
one rank fails.
"""

import gc
import logging
import sys
import time
from pathlib import Path

import torch

from dsgd_bench.pytorch import get_rank, init_process_group
from dsgd_bench.pytorch.job import world
from tests.integration.torch.ranks import (
    framework_balancing,
    framework_cases,
    framework_examples,
)

if __name__ == "__main__":
    torch.set_num_threads(1)
    logging.disable(logging.WARNING)
    gc.freeze()  # the frameworks collect garbage often, which the imports make slow
    init_process_group("gloo" if torch.cuda.is_available() else None)
    modules = framework_cases, framework_balancing, framework_examples
    for check in (check for module in modules for check in module.CHECKS):
        if (name := check.__name__) in sys.argv[2:] or not sys.argv[2:]:
            check(Path(sys.argv[1], name))
            assert not world.open_blocks()
            torch.distributed.barrier()
            if get_rank() == 0:
                seconds = time.process_time()
                print(f"passed: {name} after {seconds:.1f} CPU-seconds", flush=True)
    framework_cases.fail_on_one_rank(Path(sys.argv[1], "failure"))

"""Emulated GPUs for the ranks of a job, which halt at two points.

The file ``trap`` holds them after their first checkpoint, and ``probe-trap`` after the
first probe of a form. They then create ``trapped``.
"""

import os
import time
from pathlib import Path

if "PMI_RANK" in os.environ or "PMIX_RANK" in os.environ:
    from tests.support import emulated_cuda

    emulated_cuda.install()

    from dsgd_bench.problems.resnet20 import ResNet20
    from dsgd_bench.trial.run import TrialRun

    def with_trap(function, trap, evidence):
        def trapped(*arguments, **options):
            while Path(trap).exists() and any(Path().glob(f"results/*/{evidence}")):
                Path("trapped").touch()
                time.sleep(0.1)
            return function(*arguments, **options)

        return trapped

    ResNet20.gradient = with_trap(ResNet20.gradient, "trap", "*/checkpoint")
    TrialRun.__call__ = with_trap(TrialRun.__call__, "probe-trap", "_probes/*/READY")

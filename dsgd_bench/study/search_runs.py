"""The seeds and the device of searches and pilots."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from msgspec import structs

from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import LaunchError, StoppedError
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import runner
from dsgd_bench.study.process_pool import SilentDisplay
from dsgd_bench.study.ranks import stopping
from dsgd_bench.trace import Trace, open_trace

FIRST_SEARCH_SEED = 2**62 + 10**6
"""Seeds of searches start here, above the largest seed that a study can have."""


def move_to_cpu(trial: Trial) -> Trial:
    """Return a trial that computes on the CPU, as the simulator does."""
    if trial.compute.device == "cpu":
        return trial
    compute = structs.replace(trial.compute, device="cpu", precision="float32")
    return structs.replace(trial, compute=compute)



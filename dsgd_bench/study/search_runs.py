"""The seeds of searches and pilots, and the runs of ``tune`` on MPI."""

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


@contextmanager
def launch(trial: Trial, machine: Machine, results: Path) -> Iterator[Trace]:
    """Run a trial on MPI and yield its trace, which is deleted after the block.

    Raises
    ------
    LaunchError
        If the run fails or is stopped.
    """
    study = Study("run", results, (trial,))
    outcome = runner.run_study(study, machine, results, SilentDisplay())
    if outcome.failed:
        reason = outcome.failed[0][1]
        raise LaunchError(f"a run of the search did not finish: {reason}")
    if outcome.locked:
        raise StoppedError(
            f"another process is running the same search in {results}: repeat "
            "the command when it has ended"
        )
    if not outcome.finished and not outcome.skipped:
        raise StoppedError(
            f"the search was stopped because {stopping.describe_cause()}, and its "
            f"finished runs are kept: {stopping.describe_remedy()}"
        )
    folder = TrialFolder(outcome.folder / trial_id(trial))
    yield open_trace(folder.trace)
    shutil.rmtree(folder.path)

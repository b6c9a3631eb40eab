"""Reuse of one training by all trials that differ only in how they roll back.

Such trials take the same steps as the one without failures, because the analysis
applies the roll-back. The first of them is run, and the others get a copy of its trace.
"""

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property

from msgspec import structs

from dsgd_bench.config.failures import undisturbed
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.naming import slowdown_label
from dsgd_bench.errors import ConfigError, TraceError
from dsgd_bench.io.escape import printable
from dsgd_bench.io.trial_folder import TrialFolder, TrialOutcome
from dsgd_bench.spec import source_store
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.trial import Trial
from dsgd_bench.trace import trials
from dsgd_bench.trace.trials import TrialLocator


class SharedTraining:
    """The trials of a study and its results folder, by the training that they need."""

    def __init__(self, planned: Sequence[Trial], places: TrialLocator) -> None:
        self._planned, self._places = planned, places
        self._any_roll_back = any(trial.failures.rolls_back for trial in planned)

    def reuse(self, job: Job, folder: TrialFolder) -> bool:
        """Finish a trial in its locked folder with another's trace, if there is one."""
        trial = job.trial
        if not self._any_roll_back or trial.failures.reforms:
            return False
        if trial.measure.save_models:  # a trace does not hold them
            return False
        for twin in self._folders.get(trial_id(undisturbed(trial)), ()):
            if twin.outcome == TrialOutcome.FINISHED:
                with suppress(TraceError, OSError):  # then the trial is run
                    _copy(twin, job, folder)
                    return True
        return False

    @cached_property
    def _folders(self) -> dict[str, list[TrialFolder]]:
        found = trials.find(self._places.study_folder)
        stored = [
            (trials.read_trial(folder), folder)
            for folder in found
            if folder.path.parent == self._places.study_folder
        ]
        planned = [(trial, self._places.of(trial)) for trial in self._planned]
        folders = defaultdict(list)
        for trial, folder in (*stored, *planned):
            if trial is not None and not trial.failures.reforms:
                folders[trial_id(undisturbed(trial))].append(folder)
        return folders


def _copy(twin: TrialFolder, job: Job, folder: TrialFolder) -> None:
    """Write a finished trial that has the trace and the machine of its twin."""
    from dsgd_bench.trace.rewriting import copy_trace  # loads HDF5

    changed = {
        "dsgd_trial": source_store.with_hashes(job.trial).to_json(),
        "dsgd_slowdown": printable(slowdown_label(job.trial)),
    }
    with suppress(ConfigError):  # a job file of another version
        job = structs.replace(job, machine=Job.read(twin.job).machine)
    trials.clear(folder, checkpoints=True)
    job.write(folder.job)
    copy_trace(twin.trace, folder.trace, lambda stored: {**stored, **changed})
    folder.ready.touch()

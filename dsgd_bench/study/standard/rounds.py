"""The rounds of confirming trials that follow the planned trials of a benchmark.

The advisor chooses the trials, and this module decides when they are due. Both read
only the results folder, so all processes and later jobs arrive at the same rounds.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence

from msgspec import structs

from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.standard.benchmark_forms import identify_job
from dsgd_bench.config.standard.confirming_trials import (
    TrialChanges,
    is_confirming,
    remove_changes,
)
from dsgd_bench.spec.benchmark import CONFIRMATION_LENGTH
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study.standard import advisor
from dsgd_bench.trace import trials
from dsgd_bench.trace.trials import TrialLocator

SIMULATED_LENGTH = 1
"""`CONFIRMATION_LENGTH` for the CPU time of a simulation."""


def may_be_confirmed(trial: Trial) -> bool:
    """Return whether confirming trials may follow a trial."""
    return trial.marks_gradients and trial.is_lengthened


def next_round(known: Sequence[Trial], places: TrialLocator) -> list[Trial]:
    """Return the confirming trials that follow the `known` ones; none at the end.

    Those that another run has started come first, whatever their outcome.
    """
    return find_started(known, places) or find_due(known, places)


def find_started(known: Sequence[Trial], places: TrialLocator) -> list[Trial]:
    """Return the further trials in the results folder that confirm `known` ones.

    They are rebuilt from `known`, since code that is stored in results must not run.
    """
    bases = {_identify_base(x): x for x in known if may_be_confirmed(x)}
    found = []
    for folder in trials.find(places.study_folder) if bases else ():
        stored = trials.read_trial(folder)
        if stored is None or not is_confirming(stored):
            continue
        if base := bases.get(_identify_base(stored)):
            trial = TrialChanges.of(stored).apply(remove_changes(base))
            if places.of(trial) == folder:
                found.append(trial)
    return _without(found, known)


def find_due(known: Sequence[Trial], places: TrialLocator) -> list[Trial]:
    """Return the new confirming trials of the sizes whose `known` trials have ended.

    Of several processes, the one that ends the last trial of a size therefore goes on.
    """
    folders = [(x, places.of(x)) for x in known if may_be_confirmed(x)]
    waiting = {
        identify_job(trial)
        for trial, folder in folders
        if not (folder.is_settled or folder.has_failed)
    }
    ended = [trial for trial, _ in folders if identify_job(trial) not in waiting]
    if not ended:
        return []
    sources = {name: code for x in known for name, code in x.sources.items()}
    return [
        structs.replace(trial, sources={name: sources[name] for name in trial.sources})
        for trial in _without(advisor.plan_confirmations(ended, places), known)
        if trial.sources.keys() <= sources.keys()
    ]


def estimate_seconds(durations: Iterable[tuple[Trial, float | None]]) -> float:
    """Return the time to plan for confirmations, given that of each planned trial."""
    by_condition = defaultdict(list)
    for trial, seconds in durations:
        if seconds and may_be_confirmed(trial) and not is_confirming(trial):
            length = SIMULATED_LENGTH if trial.network else CONFIRMATION_LENGTH
            by_condition[identify_job(trial), trial.slowdown].append(length * seconds)
    return sum(map(min, by_condition.values()))


def _identify_base(trial: Trial) -> str:
    """Return a key that a trial shares with its confirmations."""
    return trial_id(remove_changes(trial))


def _without(found: Sequence[Trial], known: Sequence[Trial]) -> list[Trial]:
    ids = set(map(trial_id, known)) if found else set()
    return [trial for trial in found if trial_id(trial) not in ids]

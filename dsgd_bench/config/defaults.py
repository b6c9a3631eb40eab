"""The defaults of a study that differ from those of a trial's structs.

A trial's id omits the structs' defaults, so these never change. The functions here give
a key that a study omits the value that it has today.
"""

from collections.abc import Sequence

from msgspec import structs

from dsgd_bench.config.sweep import Table
from dsgd_bench.plugins import loader
from dsgd_bench.spec.trial import DEFAULT_CHECKPOINT_SECONDS, Trial

WINDOW_KEY, AVERAGE_WINDOW = "measure.average_window", 0.1


def with_update_rule(trial: Trial, *, is_frozen: bool = False) -> Trial:
    """Return a trial with the default of ``compute.update``.

    Where updates take no time, the rules differ at most by a message's overhead, and a
    trial keeps the id without the key. So does one that `is_frozen` by a definition or
    a search, unless it emulates a model's size or the time of its updates.
    """
    compute, network = trial.compute, trial.network
    if compute.mode == "measured":
        return trial
    has_cost = network.update.rate if network else not is_frozen
    rule = "added" if compute.parameters or has_cost else "partly-included"
    return structs.replace(trial, compute=structs.replace(compute, update=rule))


def writes_update_rule(tables: Table) -> bool:
    """Return whether a study sets ``compute.update``, also in any named condition."""
    for name, value in tables.items():
        for table in value if isinstance(value, list) else [value]:
            if not isinstance(table, dict):
                continue
            if (name == "compute" and "update" in table) or writes_update_rule(table):
                return True
    return False


def with_average_window(trial: Trial) -> Trial:
    """Return a trial that is scored on the running average of its weights."""
    measure = structs.replace(trial.measure, average_window=AVERAGE_WINDOW)
    return structs.replace(trial, measure=measure)


def with_checkpoint_interval(trial: Trial) -> Trial:
    """Return a trial with the default pauses, unless it is known not to allow them.

    No probe can prove that a plug-in algorithm survives a pause unchanged.
    """
    if trial.failures.reforms or loader.is_pinned(trial.algorithm.kind):
        return trial
    seconds = DEFAULT_CHECKPOINT_SECONDS
    measure = structs.replace(trial.measure, checkpoint_interval=seconds)
    return structs.replace(trial, measure=measure)


def list_applied(trials: Sequence[Trial]) -> Table:
    """Return the trials' defaults that a tuned study must write, by dotted key.

    It gets none of them otherwise, so that it always runs as it was searched.
    """
    values: Table = {}
    if all(trial.compute.update == "added" for trial in trials):
        values["compute.update"] = "added"
    if any(trial.measure.average_window for trial in trials):
        values[WINDOW_KEY] = AVERAGE_WINDOW
    return values

"""The note on a folder's sizes that trained the digits with another critical batch."""

from contextlib import suppress
from pathlib import Path

from dsgd_bench.config.cells import protocols
from dsgd_bench.config.cells.scaling import CRITICAL_BATCH, MODEL_BATCH, OPTIONS
from dsgd_bench.errors import TraceError
from dsgd_bench.io.phrases import join_names
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.trace import command_record


def describe(study: Study, folder: Path, *, is_simulated: bool) -> str:
    """Return what becomes of them if a sweep changes between the default models."""
    kind = _name_default_model(study.trials[0])
    earlier: list[Trial] = []
    with suppress(TraceError):  # recording the command reports a damaged file
        for command in command_record.read(folder) if kind else ():
            if command.is_simulated == is_simulated:
                earlier += command.list_trials()
    if not earlier or _name_default_model(earlier[-1]) in ("", kind):
        return ""
    sizes: dict[str, set[int]] = {"plain": set(), "diluted": set(), "": set()}
    for trial in earlier:
        sizes[_name_default_model(trial)].add(trial.mpi_ranks)
    if kind == "plain":
        return (
            f"the answer will leave out the folder's trials on "
            f"{_join_sizes(sizes['diluted'])}, which have another critical batch: to "
            f"extend them, add {OPTIONS}"
        )
    own = {trial.mpi_ranks for trial in study.trials}
    clauses = []
    if repeated := (sizes["plain"] & own) - sizes["diluted"]:
        clauses.append(f"those on {_join_sizes(repeated)} run again")
    if dropped := sizes["plain"] - own - sizes["diluted"]:
        clauses.append(f"the answer lacks {_join_sizes(dropped)} unless you list them")
    subject = "the folder's trials have no such critical batch"
    return f"{subject}, so {', and '.join(clauses)}" if clauses else ""


def _name_default_model(trial: Trial) -> str:
    """Return "plain" or "diluted" for the two default models, and otherwise ""."""
    settings = trial.problem.settings
    if trial.protocol == protocols.DILUTED.version:
        batches = settings["critical_batch"], settings["model_batch"]
        return "diluted" if batches == (CRITICAL_BATCH, MODEL_BATCH) else ""
    has_digits = settings.get("data") == "digits" and not settings.get("file")
    return "plain" if trial.protocol and has_digits else ""


def _join_sizes(sizes: set[int]) -> str:
    return f"{join_names([str(size) for size in sorted(sizes)])} ranks"

"""The settings with which a sweep's larger sizes measure the cluster.

Over several numbers of nodes, every size sends the large messages. On many ranks, the
default model gets a real model's critical batch, or it would stop scaling by itself.
"""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from dsgd_bench.analysis import stand_in
from dsgd_bench.config import read_study, sweep, tuned
from dsgd_bench.config.cells import conditions, forms, protocols, resolve
from dsgd_bench.config.overrides import model_options
from dsgd_bench.errors import ConfigError, TraceError
from dsgd_bench.io.phrases import join_names
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.trace import command_record

MAX_PLAIN_RANKS = 16
"""The most ranks on which all-reduce needs about its least samples of the digits."""

CRITICAL_BATCH, MODEL_BATCH = 25_600, 32
"""The model of the scaling figure in ``docs/results/sweep.md``."""

OPTIONS = f"--critical-batch {CRITICAL_BATCH} --batch {MODEL_BATCH}"

ASSUMPTION = (
    f"above {MAX_PLAIN_RANKS} ranks, the sweep assumes {OPTIONS} at every size, so "
    "that it scales like a real model; this takes several times the samples. Give "
    "these options for your own model"
)


def with_critical_batch(study: Study) -> Study:
    """Return a sweep that scales to its largest size; if it does, the study itself.

    Raises
    ------
    ConfigError
        If it has a written setting that was meant for the plain digits.
    """
    ranks = max(trial.mpi_ranks for trial in study.trials)
    is_plain = study.trials[0].protocol and model_options.is_plain_sweep(study.tables)
    if ranks <= MAX_PLAIN_RANKS or not is_plain:
        return study
    reason = (
        f"on {ranks} ranks, the digits need a real model's critical batch, because "
        f"they stop scaling above {MAX_PLAIN_RANKS} ranks"
    )
    if any(trial.optimizer.kind != "sgd" for trial in study.trials):
        raise ConfigError(
            f"{reason}, but they can have it only with SGD: remove the other "
            f"optimizer, use at most {MAX_PLAIN_RANKS} ranks, or train your model with "
            "--workload"
        )
    if written := list(_list_written(study)):
        raise ConfigError(
            f"{reason}, but that would change the meaning of your "
            f"{join_names(written)}: remove what you have set, or keep it and give "
            f"your model's critical batch and batch, as in {OPTIONS} (in Python, "
            "problem.critical_batch and problem.model_batch)"
        )
    batches = {"critical_batch": CRITICAL_BATCH, "model_batch": MODEL_BATCH}
    return read_study(study, {f"problem.{key}": x for key, x in batches.items()})


def _list_written(study: Study) -> Iterator[str]:
    """Yield the names of the written settings that depend on the critical batch."""
    tables, trials = study.tables, study.trials
    if tables["problem"].get("batch") != protocols.SHIPPED.problem["batch"]:
        yield "batch"
    optimizers = sweep.alternatives(tables.get("optimizer", {}))
    own = [x.get("optimizer", {}) for x in sweep.alternatives(tables["algorithm"])]
    if any(map(resolve.writes_rate, optimizers)) or any("lr" in x for x in own):
        yield "learning rate or momentum"
    has_target = any(trial.origins["target"] == "written" for trial in trials)
    if has_target or tuned.tune_options(tables).target_steps:
        yield "target"
    if any(trial.origins["budget"] == "written" for trial in trials):
        yield "budget"


def describe_written(study: Study) -> str:
    """Return how a written critical batch was read, since its unit is easily wrong."""
    diluted = {}
    for trial in study.trials:
        if trial.problem.kind == model_options.DILUTED:
            diluted[repr(trial.problem)] = trial
    if batches := stand_in.name_critical_batches(x.flat() for x in diluted.values()):
        return f"digits stand in for {batches}; both must be in samples, or in tokens"
    return ""


def describe_earlier_sizes(study: Study, folder: Path, *, is_simulated: bool) -> str:
    """Return the effect on a folder's trials if a sweep crosses `MAX_PLAIN_RANKS`."""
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


def load_all_sizes(study: Study) -> Study:
    """Return a study that sends its large messages at every size, if it has any."""
    if forms.ALL_SIZES in study.tables["study"]:
        return study
    options = forms.read_options(study.tables)
    for trial in study.trials:
        has_forms = options and forms.is_large(trial, options)
        if has_forms or trial.cell.table == conditions.LARGE_MESSAGES:
            return read_study(study, {f"study.{forms.ALL_SIZES}": True})
    return study

"""The settings with which a sweep's larger sizes measure the cluster.

Over several numbers of nodes, every size sends the large messages. On many ranks, the
default model gets a real model's critical batch, or it would stop scaling by itself.
"""

from collections.abc import Iterator

from dsgd_bench.config import sweep, tuned
from dsgd_bench.config.cells import conditions, forms, protocols, resolve
from dsgd_bench.config.overrides import model_options
from dsgd_bench.config.study import read_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.io.phrases import join_names
from dsgd_bench.spec.trial import Study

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

"""Adaptation of a benchmark study to where it runs: a Slurm job, or the simulator.

From 256 workers on, simulated trials with random delays are shorter, so all-reduce's
result there depends more on the seed.
"""

from typing import Any

from msgspec import structs

from dsgd_bench.arrays import cuda_environment
from dsgd_bench.arrays.cuda_environment import format_install_command
from dsgd_bench.batch.slurm import allocated_gpus, gpus
from dsgd_bench.config.overrides import budgets
from dsgd_bench.config.standard import benchmark, own_model
from dsgd_bench.config.standard.benchmark import EMULATED
from dsgd_bench.config.standard.benchmark_forms import split_alternatives
from dsgd_bench.config.standard.simulated_workload import replace_workload
from dsgd_bench.config.study import read_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment, job_gpus
from dsgd_bench.spec.benchmark import BENCHMARK, SIZE
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.network import (
    CPU_UPDATE,
    GPU_UPDATE,
    PRESETS,
)
from dsgd_bench.spec.trial import BudgetSpec, Study, Trial

SIMULATED_DIMENSION, MARKED_DIMENSION = 256, 4096
"""Length of the vector that stands for the model in a simulation, and with markers."""

MAX_RANKS_WITH_REPEATS = 16
"""Above this size a simulation has one repeat, because the ranks average its draws."""

MAX_RANKS_WITH_FULL_BUDGET, SHORT_BUDGET_FRACTION = 256, 0.6
"""Above this size a simulation runs for this fraction of the time budget."""

MAX_NODES_WITH_PILOT = 64
"""Above this size a simulation runs only the first form of each algorithm, with the
`LARGE_JOB_SETTINGS`, and for no longer than its rounds need."""

LARGE_JOB_SETTINGS = {"dimension": 2048, "layers": 8}
"""A vector with fewer markers, and one layer for each of the all-reduce's buckets."""

LARGE_JOB_SECONDS = 0.5


def for_machine(study: Study, machine: Machine) -> Study:
    """Return a benchmark on the GPUs that a machine file requests from Slurm, if any.

    This host is then a login node, which says nothing about the compute nodes. Without
    such a file, the GPUs of an enclosing Slurm job decide.
    """
    is_open = BENCHMARK in study.tables and not benchmark.given_device(study.tables)
    if not is_open:
        return study
    if not machine.slurm or environment.launcher_world_size():
        return _for_enclosing_job(study)
    uses_gpus = gpus.count_per_node(machine.slurm) > 0
    if uses_gpus and not cuda_environment.has_cupy():
        benchmark.warn_of_unused_gpus(f"it needs CuPy: {format_install_command()}")
        uses_gpus = False
    return read_study(study, {"compute.device": "cuda" if uses_gpus else "cpu"})


def _for_enclosing_job(study: Study) -> Study:
    if not (allocated_gpus.is_in_slurm_job() and cuda_environment.has_cupy()):
        return study
    sees_gpus = any(trial.compute.device == "cuda" for trial in study.trials)
    if job_gpus.are_usable(lambda: sees_gpus) == sees_gpus:
        return study
    return read_study(study, {"compute.device": "cpu" if sees_gpus else "cuda"})


def with_simulated_gradients(study: Study) -> Study:
    """Return a benchmark with gradient times that the simulator can use.

    Raises
    ------
    ConfigError
        If the size has no published gradient time, and the study gives none.
    """
    if BENCHMARK not in study.tables:
        return study
    size = study.tables[BENCHMARK]["size"]
    changes: dict[str, Any] = {"compute.device": "cpu"}
    if EMULATED in study.tables[SIZE][size]:
        changes["benchmark.gradients"] = EMULATED
    study = read_study(study, changes)
    if any(trial.compute.mode == "measured" for trial in study.trials):
        is_own = own_model.is_own(study.trials[0].flat())
        model = "your model" if is_own else f"the size {size}"
        raise ConfigError(
            f"{study.path}: {model} has no published gradient time to simulate: give "
            "--compute-from the trace of a run, or --gradient-time"
        )
    return replace_workload(study)


def reduced_for_simulation(study: Study) -> Study:
    """Return a simulated benchmark in a form that is quick at any number of ranks."""
    if BENCHMARK not in study.tables:
        return study
    first_forms = set(map(id, split_alternatives(study.trials)[0]))
    keeps_budget = bool(budgets.given_limits(study.tables))
    trials = (
        _reduced(_with_update_cost(trial), keeps_budget=keeps_budget)
        for trial in study.trials
        if not trial.repeat or trial.mpi_ranks <= MAX_RANKS_WITH_REPEATS
        if trial.planned_nodes <= MAX_NODES_WITH_PILOT or id(trial) in first_forms
    )
    if any(trial.marks_gradients for trial in study.trials):  # no long trial comes last
        return structs.replace(
            study, trials=tuple(sorted(trials, key=lambda trial: -trial.mpi_ranks))
        )
    return structs.replace(study, trials=tuple(trials))


def _with_update_cost(trial: Trial) -> Trial:
    """Return a trial whose preset charges for updates, as those of GPU nodes do.

    An emulated gradient has a GPU's time, so it meets a GPU's update on every preset.
    A machine profile has its measured costs, and a study's own values are kept.
    """
    network = trial.network
    if trial.compute.update != "added" or not network or network.name not in PRESETS:
        return trial
    if network.update.rate:
        return trial
    costs = CPU_UPDATE
    if trial.benchmark and trial.benchmark.gradients == EMULATED:
        costs, trial = GPU_UPDATE, structs.replace(trial, has_corrected_update=True)
    update = structs.replace(costs, codecs=network.update.codecs)
    return structs.replace(trial, network=structs.replace(network, update=update))


def _reduced(trial: Trial, *, keeps_budget: bool) -> Trial:
    problem, network, seconds = trial.problem, trial.network, trial.budget.seconds
    if network is None or network.wire_bytes or problem.kind != "message":
        return trial
    nbytes = problem.settings["dimension"] * {"float32": 4, "float64": 8}[problem.dtype]
    length = MARKED_DIMENSION if trial.marks_gradients else SIMULATED_DIMENSION
    settings = problem.settings | {"dimension": length}
    if trial.is_lengthened and trial.planned_nodes > MAX_NODES_WITH_PILOT:
        settings |= LARGE_JOB_SETTINGS
        trial = structs.replace(trial, budget=BudgetSpec(seconds=LARGE_JOB_SECONDS))
    elif seconds and not keeps_budget and trial.mpi_ranks > MAX_RANKS_WITH_FULL_BUDGET:
        budget = BudgetSpec(seconds=SHORT_BUDGET_FRACTION * seconds)
        trial = structs.replace(trial, budget=budget)
    return structs.replace(
        trial,
        problem=structs.replace(problem, settings=settings),
        network=structs.replace(network, wire_bytes=nbytes),
    )

"""Preparation of a study for the place where it runs; commands and Python share it."""

from collections.abc import Sequence
from pathlib import Path

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis import stand_in
from dsgd_bench.config import networks, nodes, read_study, shipped, sweep
from dsgd_bench.config.cells import forms, gpu_sweep, requests, scaling, throttle
from dsgd_bench.config.overrides.model_options import DILUTED
from dsgd_bench.config.standard import benchmark_targets
from dsgd_bench.config.workload_settings import names_workload
from dsgd_bench.host import environment
from dsgd_bench.io import printing
from dsgd_bench.io.phrases import join_names, pluralize
from dsgd_bench.problems.base import extras_of
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import (
    allocation,
    job_fit,
    message_fit,
    optimizer_fit,
    problem_cache,
    requested_gpus,
    size_fit,
)
from dsgd_bench.study.reuse import earlier_sizes
from dsgd_bench.study.site import Site

FULL_BATCHES = "the workload fails on the batch sizes that balancing chooses"


def prepare_study(
    study: Study,
    site: Site,
    *,
    fits_job: bool = False,
    fits_hardware: bool = True,
) -> Study:
    """Return a study with its sizes, model, device, forms, throttle and targets.

    With `fits_job`, the sizes that exceed the enclosing job are skipped. With
    `fits_hardware`, so are a shipped sweep's default sizes at which measured ranks
    would share GPUs or cores, and all but the largest size of a sweep that races.
    In a job with GPUs, one size that uses them all replaces the default sizes.
    Inside an MPI job, this is collective.

    Raises
    ------
    ConfigError
        If the study does not suit the site.
    """
    problem_cache.forget()
    machine, is_measured = site.machine, site.nodes_of != "network"
    if fits_hardware and site.nodes_of == "job":
        study = requested_gpus.use_whole_job(study, site)
    # Before any size is skipped, so that a larger job resumes the same trials.
    study = _fit_critical_batch(study, site)
    study = job_fit.with_reference_ranks(study) if study.has_named_sizes else study
    if fits_job:
        study = _skip_oversized(study, site)
    if site.nodes_of == "job":
        machine = requested_gpus.add_job_gpus(machine)

    if is_measured:
        study = _fit_to_device(study, site, machine, fits_hardware=fits_hardware)
        if (site.nodes_of == "job" or machine.local) and not site.rank_nodes:
            study = allocation.fit_groups(study, machine)
        job_fit.check_precision(study)
    if fits_hardware:
        study = _keep_contenders_size(study)
    study = job_fit.with_reference_ranks(study)
    if _varies_nodes(study, site):
        study = scaling.load_all_sizes(study)
    study = _fit_to_problem(study, site)
    if is_measured:
        study = throttle.with_throttle(study, machine, site.rank_nodes)
    return benchmark_targets.for_machine(study, machine)


def warn_of_shared_gpus(study: Study, site: Site) -> None:
    """Print a warning if ranks will share GPUs; collective inside an MPI job."""
    if size_fit.uses_gpus(study):
        limit = _find_gpu_limit(study, site, site.machine)
        if sharing := size_fit.describe_sharing(study, limit):
            _announce(f"warning: {sharing}")


def _fit_critical_batch(study: Study, site: Site) -> Study:
    if site.nodes_of == "network" and nodes.is_sized_by_nodes(study):
        study = networks.with_nodes_of(study, site.cluster)
    fitted = scaling.with_critical_batch(study)
    if fitted is not study:
        _announce(scaling.ASSUMPTION)
    elif note := _describe_critical_batch(study):
        _announce(note)
    if site.results and not environment.launcher_rank():
        folder, is_simulated = site.results / study.name, site.nodes_of == "network"
        if note := earlier_sizes.describe(fitted, folder, is_simulated=is_simulated):
            _announce(note)
    return fitted


def _describe_critical_batch(study: Study) -> str:
    """Return how a written critical batch was read, since its unit is easily wrong."""
    if all(gpu_sweep.is_gpt2(trial.flat()) for trial in study.trials):
        return f"on GPUs, the sweep imitates {gpu_sweep.GPT2}"
    diluted = {}
    for trial in study.trials:
        if trial.problem.kind == DILUTED:
            diluted[repr(trial.problem)] = trial
    if batches := stand_in.name_critical_batches(x.flat() for x in diluted.values()):
        return f"digits stand in for {batches}; both must be in samples, or in tokens"
    return ""


def _varies_nodes(study: Study, site: Site) -> bool:
    """Return whether the sizes have several numbers of nodes, real or simulated."""
    if not study.tables:
        return False
    # Some conditions have trials only at the largest size.
    trials = [*study.trials, *(trial for trial, _ in study.excluded)]
    sizes = {(trial.mpi_ranks, trial.planned_nodes): trial for trial in trials}
    if "nodes" in study.tables["study"]:
        return len({count for _, count in sizes}) > 1
    if site.nodes_of == "network":
        return False
    return len({_count_nodes(trial, site) for trial in sizes.values()} - {0}) > 1


def _count_nodes(trial: Trial, site: Site) -> int:
    """Return the nodes on which a number of ranks will run; 0 if they are unknown."""
    machine = site.machine
    if site.rank_nodes:
        return len(set(site.rank_nodes[: trial.mpi_ranks]))
    is_new_job = site.nodes_of == "machine" or not allocation.batch_allocation(machine)
    if machine.slurm and is_new_job:
        return len(nodes.NodeLayout(machine.node_sizes).distribute(trial))
    return allocation.count_planned_nodes(trial, machine)


def _fit_to_problem(study: Study, site: Site) -> Study:
    study = optimizer_fit.with_families(study)
    is_simulated = site.nodes_of == "network"
    study = message_fit.fit_to_model(study, site.cluster if is_simulated else None)
    if (fitted := _omit_balancing(study)) is not study:
        study = fitted
        _announce(f"balanced all-reduce is omitted, because {FULL_BATCHES}")
    return study


def _omit_balancing(study: Study) -> Study:
    """Return the study itself, unless it balances a workload that needs its batch."""
    kinds = {trial.algorithm.kind for trial in study.trials}
    balancing = sorted(kind for kind in kinds if ALGORITHMS[kind].balances)
    if not (study.tables and 0 < len(balancing) < len(kinds)):
        return study
    examples = {
        repr(trial.problem): trial
        for trial in study.trials
        if trial.algorithm.kind in balancing and trial.problem.settings.get("workload")
    }
    problems = map(problem_cache.outline_problem, examples.values())
    if not any(extras_of(problem).needs_full_batches for problem in problems):
        return study
    rules = list(study.tables.get("exclude", []))
    rules += [
        {"when": {"algorithm.kind": x}, "reason": FULL_BATCHES} for x in balancing
    ]
    return read_study(structs.replace(study, tables=study.tables | {"exclude": rules}))


def _skip_oversized(study: Study, site: Site) -> Study:
    """Return a study without the sizes that exceed the enclosing job.

    Nothing changes if all sizes fit or none does, or for a benchmark or zipped keys.
    The checks of `allocation` then apply.
    """
    table = study.tables.get("study", {})
    if "zip" in table or study.trials[0].benchmark:
        return study
    # Some conditions have trials only at the largest size.
    trials = [*study.trials, *(trial for trial, _ in study.excluded)]
    if "nodes" in table:
        hosts = set(site.rank_nodes) or allocation.batch_allocation(site.machine)
        unit, available = "node", len(hosts)
        sizes = sorted({trial.nodes for trial in trials})
    else:
        # Unlike srun, mpiexec can start more ranks than a batch job has tasks.
        is_srun = Path(site.machine.launcher[0]).name == "srun"
        tasks = allocation.requested_tasks() if is_srun else ()
        unit, available = "rank", len(site.rank_nodes) or sum(tasks)
        sizes = sorted({trial.mpi_ranks for trial in trials})
    fitting = [size for size in sizes if size <= available]
    skipped = [str(size) for size in sizes if size > available]
    if not (fitting and skipped):
        return study
    reason = f"this job has only {pluralize(available, unit)}"
    _announce(
        f"the trials on {join_names(skipped)} {unit}s are skipped, because {reason}"
    )
    fitted = _with_sizes(study, unit, fitting)
    if shipped.is_shipped_study(study.path) and not study.has_named_sizes:
        return fitted
    subjects = [requests.name_size(size, unit) for size in sizes if size > available]
    return requests.with_omissions(fitted, subjects, reason)


def _fit_to_device(
    study: Study, site: Site, machine: Machine, *, fits_hardware: bool
) -> Study:
    moved = requested_gpus.choose_device(study, site)
    fitted = _fit_to_hardware(moved, site, machine) if fits_hardware else moved
    if moved is not study and site.trains:
        limit = _find_gpu_limit(fitted, site, machine)
        requested_gpus.check_own_gpus(fitted, site.ranks, limit)
    return fitted


def _fit_to_hardware(study: Study, site: Site, machine: Machine) -> Study:
    if not size_fit.has_open_sizes(study):
        return study
    if size_fit.uses_gpus(study):
        limit = _find_gpu_limit(study, site, machine)
        if not limit:
            return study
        sizes, reason = size_fit.fit_sizes(study, limit.ranks, "a GPU")
        if limit.remedy:
            reason += f"; to use further nodes, {limit.remedy}"
    else:
        ranks = _count_ranks_with_cores(study, site)
        if ranks is None:
            return study
        sizes, reason = size_fit.fit_sizes(study, ranks, "cores")
    if not sizes:
        return study
    _announce(reason)
    return _with_sizes(study, "rank", sizes)


def _keep_contenders_size(study: Study) -> Study:
    """Return a sweep that races at its largest size, unless the user wrote sizes."""
    if study.has_named_sizes or not shipped.is_shipped_study(study.path):
        return study
    has_workload = names_workload(study.tables.get("problem"))
    is_default = has_workload and study.path.stem == "sweep"
    if not study.tables.get(forms.FORMS, {}).get("contenders", is_default):
        return study
    sizes = {trial.mpi_ranks for trial in study.trials}
    return _with_sizes(study, "rank", [max(sizes)]) if len(sizes) > 1 else study


def _with_sizes(study: Study, unit: str, sizes: Sequence[int]) -> Study:
    """Return a study at other sizes, which do not count as named by the user."""
    tables = sweep.merge(study.tables, {"study": {f"{unit}s": list(sizes)}})
    return read_study(structs.replace(study, tables=tables))


def _find_gpu_limit(
    study: Study, site: Site, machine: Machine
) -> size_fit.GpuLimit | None:
    if site.rank_nodes:
        return size_fit.find_gpu_limit_in_job(site.rank_nodes, site.gather_gpus())
    is_new_job = site.nodes_of == "machine"
    return size_fit.find_gpu_limit(study.trials[0], machine, is_new_job=is_new_job)


def _count_ranks_with_cores(study: Study, site: Site) -> int | None:
    if site.rank_nodes:
        return size_fit.count_ranks_in_job(site.gather_places())
    trial, is_new_job = study.trials[0], site.nodes_of == "machine"
    return size_fit.count_launched_ranks(trial, site.machine, is_new_job=is_new_job)


def _announce(message: str) -> None:
    if not environment.launcher_rank():
        printing.print_stderr(f"dsgd-bench: {message}")

"""The device of a study that leaves it open: the GPUs of its job or host, if any.

In a job that holds GPUs, a sweep uses them or stops. Elsewhere, it falls back to CPUs.
"""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from msgspec import structs

from dsgd_bench.arrays import cuda_environment
from dsgd_bench.arrays.cuda_environment import format_install_command
from dsgd_bench.batch import job_env, launcher_hosts
from dsgd_bench.batch.slurm import allocated_gpus, gpus
from dsgd_bench.config import nodes, read_study, sweep
from dsgd_bench.config.cells import gpu_sweep, protocols
from dsgd_bench.config.study_keys import NETWORK
from dsgd_bench.config.sweep import Table
from dsgd_bench.config.workload_settings import names_workload
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment, job_gpus
from dsgd_bench.io import printing
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.problems.synthetic import torch_supports_gpus
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study import allocation, size_fit
from dsgd_bench.study.site import Site

SMALL_PROBLEMS = ("mlp", "diluted-digits", "softmax", "logistic", "quadratic")
"""Built-in problems whose gradients a CPU computes about as quickly as a GPU."""

CPU_REMEDY = "If you mean the CPUs, add --set compute.device=cpu"


def needs_gpu(trial: Trial) -> bool:
    """Return whether a trial is on a GPU, and its model may be too slow on a CPU.

    With an emulated size, the trained model is a small substitute for the real one.
    """
    is_small = trial.problem.kind in SMALL_PROBLEMS or trial.compute.parameters
    return trial.compute.device != "cpu" and not is_small


def add_job_gpus(machine: Machine) -> Machine:
    """Return a machine that requests GPUs if the enclosing job has them.

    This is for choosing the device of a study that runs in this job, not in a new one.
    """
    if not (machine.slurm and cuda_environment.has_cupy()):
        return machine
    if gpus.count_per_node(machine.slurm) or not allocated_gpus.are_allocated():
        return machine
    slurm = structs.replace(machine.slurm, gpus_per_node=machine.slurm.ranks_per_node)
    return structs.replace(machine, slurm=slurm)


def choose_sweep(tables: Table, overrides: Table, path: Path, site: Site) -> Table:
    """Return the tables of the sweep for GPUs; empty if the study's own ones hold.

    Inside an MPI job, this is collective.
    """
    values = gpu_sweep.read_values(tables, overrides, path)
    changed = sweep.merge(nodes.without_replaced_size(tables, overrides), overrides)
    devices = _list_devices(changed)
    if not values or devices not in ([], ["cuda"]):
        return {}
    links = sweep.list_keys(changed, NETWORK) & {"network.preset", "network.name"}
    if site.nodes_of != "network" or site.cluster.profile or links:
        values = {name: table for name, table in values.items() if name != NETWORK}
    if site.nodes_of == "network":
        return gpu_sweep.apply(tables, values) if site.cluster.requests_gpus else {}
    if _job_holds_gpus(site):
        return gpu_sweep.apply(tables, values)
    if not (devices or _host_has_gpus(site)):
        return {}

    if _is_on_one_host(site):
        count = site.machine.ranks_per_node or _count_host_gpus(site)
        values = sweep.merge(
            {"study": {"ranks": max(count, size_fit.MIN_RANKS)}}, values
        )
    chosen = gpu_sweep.apply(tables, values)
    sized = sweep.merge(nodes.without_replaced_size(chosen, overrides), overrides)
    sizes = sweep.as_list(dict(sweep.leaves(sized)).get(("study", "ranks")))
    ranks = max((size for size in sizes if isinstance(size, int)), default=0)
    return chosen if devices or not _explain_cpus(site, ranks) else {}


def count_default_ranks(site: Site) -> int:
    """Return a node's ranks in the sweep for GPUs; 0 if the user has given them."""
    if site.nodes_of == "network" or site.rank_nodes or site.machine.node_sizes:
        return 0
    if _job_holds_gpus(site):
        is_given = allocation.requested_tasks()
        return 0 if is_given else allocation.count_job_gpus(site.machine)
    is_lone_host = _is_on_one_host(site)
    return max(_count_host_gpus(site), size_fit.MIN_RANKS) if is_lone_host else 0


def use_whole_job(study: Study, site: Site) -> Study:
    """Return a sweep without written sizes on all GPUs of the enclosing job, if any.

    Inside an MPI job, this is collective.

    Raises
    ------
    ConfigError
        If the job has fewer ranks than GPUs.
    """
    machine = site.machine
    tasks = [*Counter(site.rank_nodes).values()] or allocation.batch_allocation(machine)
    if not (tasks and size_fit.has_unwritten_sizes(study) and _suits_job(study, site)):
        return study
    held = allocation.count_job_gpus(machine)
    tasks = [count_default_ranks(site) or count for count in tasks]
    if max(tasks) < held and not machine.node_sizes:
        raise ConfigError(
            f"the job has {held} GPUs per node, but only "
            f"{pluralize(max(tasks), 'rank')}: start it with --ntasks-per-node={held}, "
            f"or add --nodes {len(tasks)} to leave the other GPUs idle"
        )
    gpus = _count_host_gpus(site) if site.rank_nodes or not held else held
    sizes = [min(count, gpus) for count in tasks]
    if sum(sizes) < size_fit.MIN_RANKS:
        return study
    return read_study(study, {"study.nodes": [len(sizes)]}, allocation=sizes)


def _suits_job(study: Study, site: Site) -> bool:
    """Return whether a sweep will run on the GPUs of its job; collective."""
    if devices := _list_devices(study.tables):
        return devices == ["cuda"]
    return _job_holds_gpus(site) or (
        _host_has_gpus(site) and not _explain_fallback(study, site)
    )


def choose_device(study: Study, site: Site) -> Study:
    """Move a sweep, or a job's study with an emulated size, to its site's GPUs.

    Inside an MPI job, this is collective.

    Raises
    ------
    ConfigError
        If a sweep or a workload would leave its job's GPUs idle.
    """
    if not study.tables or _list_devices(study.tables) or study.trials[0].network:
        return study
    is_sweep = bool(protocols.find(study.tables))
    holds_gpus = _job_holds_gpus(site)
    if holds_gpus and (is_sweep or names_workload(study.tables.get("problem"))):
        return _use_job_gpus(study, site) if site.trains or is_sweep else study
    if is_sweep:
        can_move = _host_has_gpus(site) and _suits_host(study, site)
    else:
        is_in_job = job_env.job_variables() is not job_env.NO_JOB
        can_move = (
            all(trial.compute.parameters for trial in study.trials)
            and cuda_environment.has_cupy()
            and (holds_gpus or (is_in_job and _host_has_gpus(site)))
        )
    if not can_move:
        return study
    try:
        return read_study(study, {"compute.device": "cuda"})
    except ConfigError:  # some settings work only on CPUs
        return study


def check_own_gpus(
    study: Study, sizes: Sequence[int], limit: size_fit.GpuLimit | None
) -> None:
    """Raise a `ConfigError` if ranks of an emulated sweep would share a GPU.

    `sizes` are the numbers of ranks that run; none means all.
    """
    if not (limit and protocols.find(study.tables) and _is_emulated(study)):
        return
    trials = [x for x in study.trials if not sizes or x.mpi_ranks in sizes]
    if any(map(limit.is_exceeded_by, trials)):
        remedy = limit.remedy or f"use at most {limit.per_node} ranks per node"
        if limit.ranks < size_fit.MIN_RANKS and not limit.remedy:
            remedy = f"request at least {size_fit.MIN_RANKS} GPUs"
        raise ConfigError(
            f"the sweep needs a GPU for each rank, but a node has {limit.per_node}: "
            f"{remedy}, or add --set compute.device=cuda to share them. {CPU_REMEDY}"
        )


def _use_job_gpus(study: Study, site: Site) -> Study:
    is_sweep = bool(protocols.find(study.tables))
    remedy = _find_missing_library(study) if site.trains else ""
    if site.trains and is_sweep and _is_emulated(study):
        remedy = remedy or _find_missing_nccl(site.machine)
    if not remedy and study.trials[0].benchmark:  # it chooses its device later
        return study
    if not remedy and (is_sweep or all(x.compute.parameters for x in study.trials)):
        try:
            return read_study(study, {"compute.device": "cuda"})
        except ConfigError as error:
            remedy = str(error)
    raise ConfigError(
        "the job holds GPUs, but the study would not use them: "
        f"{remedy or 'add --set compute.device=cuda'}. {CPU_REMEDY}"
    )


def _job_holds_gpus(site: Site) -> bool:
    slurm = site.machine.slurm
    if slurm and not environment.launcher_world_size() and gpus.count_per_node(slurm):
        return True
    return site.nodes_of == "job" and allocated_gpus.are_allocated()


def _host_has_gpus(site: Site) -> bool:
    """Return whether the ranks start where this host's GPUs are, and may use them."""
    if site.machine.slurm and not environment.launcher_world_size():
        return False
    has_driver = any(path.exists() for path in cuda_environment.GPU_DEVICE_FILES)
    return job_gpus.are_usable(
        _sees_gpus if cuda_environment.has_cupy() else lambda: has_driver
    )


def _is_on_one_host(site: Site) -> bool:
    machine = site.machine
    if site.rank_nodes:
        return len(set(site.rank_nodes)) == 1
    if machine.slurm or len(allocation.batch_allocation(machine)) > 1:
        return False
    return not (
        launcher_hosts.has_host_list(machine)
        or launcher_hosts.has_placement_option(machine)
    )


def _count_host_gpus(site: Site) -> int:
    """Return the most GPUs that the ranks have on one host; collective."""
    if not site.rank_nodes:
        return len(size_fit.list_visible_gpus())
    limit = size_fit.find_gpu_limit_in_job(site.rank_nodes, site.gather_gpus())
    return limit.per_node if limit else 0


def _suits_host(study: Study, site: Site) -> bool:
    """Return whether a sweep can use the GPUs of a host; if not, print the reason."""
    reason = _explain_fallback(study, site)
    if reason and not environment.launcher_rank():
        printing.print_stderr(f"dsgd-bench: the sweep runs on CPUs, because {reason}")
    return not reason


def _explain_fallback(study: Study, site: Site) -> str:
    """Return why a sweep cannot use the GPUs of a host, or ""."""
    reason = _find_missing_library(study)
    if reason or not _is_emulated(study):
        return reason
    is_fitted = size_fit.has_default_sizes(study)
    sizes = site.ranks or [0 if is_fitted else x.mpi_ranks for x in study.trials]
    return _explain_cpus(site, max(sizes))


def _explain_cpus(site: Site, ranks: int) -> str:
    """Return why `ranks` that sleep would not measure the GPUs of a host, or ""."""
    if not cuda_environment.has_cupy():
        return _describe_missing_cupy()
    count, machine = _count_host_gpus(site), site.machine
    if _is_on_one_host(site):
        ranks = max(ranks, size_fit.MIN_RANKS)
    elif site.rank_nodes:
        ranks = max(map(site.rank_nodes.count, set(site.rank_nodes)))
    elif sizes := allocation.batch_allocation(machine) or machine.node_sizes:
        ranks = max(sizes)
    else:
        return f"the GPUs need ranks_per_node = {count} in the machine file"
    if ranks > count:
        return (
            f"{ranks} ranks would share {pluralize(count, 'GPU')}; to let them, add "
            "--set compute.device=cuda"
        )
    return _find_missing_nccl(machine)


def _list_devices(tables: Table) -> list[object]:
    alternatives = sweep.alternatives(tables.get("compute", {}))
    return [x["device"] for x in alternatives if isinstance(x, dict) and "device" in x]


def _is_emulated(study: Study) -> bool:
    return any(trial.compute.mode != "measured" for trial in study.trials)


def _describe_missing_cupy() -> str:
    return f"the GPUs need CuPy: {format_install_command()}"


def _find_missing_library(study: Study) -> str:
    if not cuda_environment.has_cupy():
        return _describe_missing_cupy()
    needs_torch = any(trial.problem.kind == "torch" for trial in study.trials)
    if needs_torch and not torch_supports_gpus():
        return "the GPUs need the GPU build of PyTorch"
    return ""


def _find_missing_nccl(machine: Machine) -> str:
    """Return why all-reduce would lack NCCL; "" also if only the ranks can tell."""
    if machine.gpu.collectives == "mpi" or (machine.slurm and machine.slurm.modules):
        return ""
    try:
        from dsgd_bench.arrays import cuda  # noqa: F401 (a login node may fail here)
    except (ConfigError, ImportError, AttributeError):
        return ""
    from dsgd_bench.fabric.gpu import nccl_library

    error = nccl_library.load_error()
    return error and f"all-reduce needs {nccl_library.library_name()}, but {error}"


def _sees_gpus() -> bool:
    try:
        from dsgd_bench.arrays import cuda

        return cuda.count_gpus() > 0
    except ConfigError:
        return False

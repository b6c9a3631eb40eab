"""The device of a study that leaves it open: the GPUs of its job, if there are any."""

from msgspec import structs

from dsgd_bench.arrays import cuda_environment
from dsgd_bench.arrays.cuda_environment import format_install_command
from dsgd_bench.batch import job_env
from dsgd_bench.batch.slurm import allocated_gpus, gpus
from dsgd_bench.config import read_study, sweep
from dsgd_bench.config.cells import protocols
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment, job_gpus
from dsgd_bench.io import printing
from dsgd_bench.problems.synthetic import torch_supports_gpus
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial

SMALL_PROBLEMS = ("mlp", "diluted-digits", "softmax", "logistic", "quadratic")
"""Built-in problems whose gradients a CPU computes about as quickly as a GPU."""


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


def use_job_gpus(study: Study, machine: Machine) -> Study:
    """Move a study with an emulated size and no written device to its job's GPUs."""
    if not (_leaves_device_open(study) and cuda_environment.has_cupy()):
        return study
    if machine.slurm and not environment.launcher_world_size():
        has_gpus = gpus.count_per_node(machine.slurm) > 0
    else:
        is_in_job = job_env.job_variables() is not job_env.NO_JOB
        has_gpus = is_in_job and job_gpus.are_usable(_sees_gpus)
    return _move_to_gpus(study) if has_gpus else study


def measure_on_gpus(study: Study, machine: Machine) -> Study:
    """Move a sweep that asks for measured gradients, on no written device, to GPUs.

    They are those that the machine file requests from Slurm, or else those of the
    enclosing job or of this host.
    """
    if _names_device(study) or not _is_measured_sweep(study):
        return study
    if machine.slurm and not environment.launcher_world_size():
        has_gpus = gpus.count_per_node(machine.slurm) > 0
    else:
        has_driver = any(path.exists() for path in cuda_environment.GPU_DEVICE_FILES)
        has_gpus = job_gpus.are_usable(
            _sees_gpus if cuda_environment.has_cupy() else lambda: has_driver
        )
    if not has_gpus:
        return study
    if missing := _find_missing_library(study):
        if not environment.launcher_rank():
            printing.print_stderr(
                "dsgd-bench: warning: the gradients are measured on CPUs, because the "
                f"GPUs need {missing}"
            )
        return study
    return _move_to_gpus(study)


def check_job_uses_gpus(study: Study, machine: Machine, *, is_new_job: bool) -> None:
    """Reject a workload or a measured sweep that would leave its job's GPUs idle.

    Raises
    ------
    ConfigError
        If the study would train on CPUs, although it does not ask for them.
    """
    problems = sweep.alternatives(study.tables.get("problem", {}))
    has_workload = any(table.get("workload") for table in problems)
    if _names_device(study) or not (has_workload or _is_measured_sweep(study)):
        return
    has_gpus = not is_new_job and allocated_gpus.are_allocated()
    if machine.slurm and not environment.launcher_world_size():
        has_gpus |= gpus.count_per_node(machine.slurm) > 0
    if not has_gpus:
        return

    if missing := _find_missing_library(study):
        remedy = f"the GPUs need {missing}"
    elif study.trials[0].benchmark or _moves_to_gpus(study, machine):
        return
    elif any(trial.compute.mode == "emulated" for trial in study.trials):
        remedy = (
            "to measure the gradients on the GPUs, remove --gradient-time; to pad them "
            "there to that time, add --set compute.device=cuda"
        )
    else:
        remedy = "add --set compute.device=cuda"
    raise ConfigError(
        f"the job holds GPUs, but the study would train on CPUs: {remedy}. If you mean "
        "the CPUs, add --set compute.device=cpu"
    )


def _moves_to_gpus(study: Study, machine: Machine) -> bool:
    moved = use_job_gpus(measure_on_gpus(study, machine), machine)
    return all(trial.compute.device == "cuda" for trial in moved.trials)


def _names_device(study: Study) -> bool:
    tables = sweep.alternatives(study.tables.get("compute", {}))
    return any("device" in table for table in tables)


def _is_measured_sweep(study: Study) -> bool:
    tables = sweep.alternatives(study.tables.get("compute", {}))
    is_measured = all(table.get("mode") == "measured" for table in tables)
    return is_measured and bool(protocols.find(study.tables))


def _find_missing_library(study: Study) -> str:
    if not cuda_environment.has_cupy():
        return f"CuPy: {format_install_command()}"
    needs_torch = any(trial.problem.kind == "torch" for trial in study.trials)
    if needs_torch and not torch_supports_gpus():
        return "the GPU build of PyTorch"
    return ""


def _move_to_gpus(study: Study) -> Study:
    try:
        return read_study(study, {"compute.device": "cuda"})
    except ConfigError:  # some settings work only on CPUs
        return study


def _leaves_device_open(study: Study) -> bool:
    if not study.tables or _names_device(study):
        return False
    return all(trial.compute.parameters and not trial.network for trial in study.trials)


def _sees_gpus() -> bool:
    try:
        from dsgd_bench.arrays import cuda

        return cuda.count_gpus() > 0
    except ConfigError:
        return False

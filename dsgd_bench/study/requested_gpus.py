"""The device of a study that leaves it open: the GPUs of its job, if there are any."""

from dsgd_bench.batch import job_env
from dsgd_bench.batch.slurm import gpus
from dsgd_bench.config import read_study, sweep
from dsgd_bench.config.standard import benchmark
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study


def use_job_gpus(study: Study, machine: Machine) -> Study:
    """Move a study with an emulated size and no written device to its job's GPUs."""
    if not (_leaves_device_open(study) and benchmark.has_cupy()):
        return study
    if machine.slurm and not environment.launcher_world_size():
        has_gpus = gpus.count_per_node(machine.slurm) > 0
    else:
        has_gpus = job_env.job_variables() is not job_env.NO_JOB and _sees_gpus()
    if not has_gpus:
        return study
    try:
        return read_study(study, {"compute.device": "cuda"})
    except ConfigError:  # some settings work only on CPUs
        return study


def _leaves_device_open(study: Study) -> bool:
    tables = sweep.alternatives(study.tables.get("compute", {}))
    if not study.tables or any("device" in table for table in tables):
        return False
    return all(trial.compute.parameters and not trial.network for trial in study.trials)


def _sees_gpus() -> bool:
    try:
        from dsgd_bench.arrays import cuda

        return cuda.count_gpus() > 0
    except ConfigError:
        return False

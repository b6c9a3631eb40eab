"""Slurm support: job scripts, parsing of command output, and job states."""

from dsgd_bench.batch import JobVariables

PARTITION_VARIABLE = "SLURM_JOB_PARTITION"

NODE_VARIABLE = "SLURMD_NODENAME"
"""The name of a task's node in Slurm, which may differ from its host name."""

VARIABLES = JobVariables(
    job="SLURM_JOB_ID",
    restarts="SLURM_RESTART_COUNT",
    end="SLURM_JOB_END_TIME",
    nodes="SLURM_JOB_NUM_NODES",
    hosts="SLURM_JOB_NODELIST",
    tasks="SLURM_STEP_NUM_TASKS",
    rank="SLURM_PROCID",
    tasks_per_node="SLURM_TASKS_PER_NODE",
    cpus_per_node="SLURM_JOB_CPUS_PER_NODE",
    requested_tasks=("SLURM_NTASKS", "SLURM_NTASKS_PER_NODE"),
    cpus="SLURM_CPUS_ON_NODE",
    prefix="SLURM_",
    launchers={
        "mpich": "srun --mpi=pmi2",
        "openmpi": "Open MPI's mpirun, or srun --mpi=pmix",
        "intel": (
            "Intel MPI's mpiexec, or srun --mpi=pmi2 with I_MPI_PMI_LIBRARY set to "
            "Slurm's libpmi2.so"
        ),
        "cray": "srun --mpi=cray_shasta",
    },
)
"""Environment variables that Slurm sets in its jobs."""

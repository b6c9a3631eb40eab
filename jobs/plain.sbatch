#!/bin/bash
# Run a study in one Slurm job, without `dsgd-bench submit`. Activate the Python
# environment first, in a directory that all nodes share:
#
#     sbatch --account=PROJECT --partition=PARTITION jobs/plain.sbatch smoke
#
# On GPUs, the sweep runs once, on all nodes of the job. Otherwise, request as many ranks
# as the study's largest trial has; smaller trials use the first ranks. Submit the script
# again to resume: finished trials are skipped.
#SBATCH --job-name=dsgd-bench
#SBATCH --nodes=2
#SBATCH --ntasks-per-node=2
#SBATCH --cpus-per-task=1
# Count cores, not hardware threads.
#SBATCH --threads-per-core=1
#SBATCH --time=00:30:00
# Other jobs on the same nodes would disturb the timings.
#SBATCH --exclusive
# --exclusive does not include the nodes' memory. If your site limits it by default, pass
# --mem=0 to sbatch. Other sites refuse every memory option.

# For GPUs, remove one # from each of these lines, which then replace those above. Every
# GPU needs one rank, with four cores for messages that pass through host memory.
# `dsgd-bench plan sweep --machine slurm-gpu --nodes N` estimates the time.
##SBATCH --gpus-per-node=4
##SBATCH --ntasks-per-node=4
##SBATCH --cpus-per-task=4
##SBATCH --distribution=block:block
##SBATCH --time=02:00:00

# module load YOUR_MPI    # if dsgd-bench was installed for the site's library

# Since Slurm 22.05, srun does not inherit --cpus-per-task from the job.
export SRUN_CPUS_PER_TASK=${SLURM_CPUS_PER_TASK:-1}

# --mpi must suit the MPI library: pmi2 for MPICH and Intel MPI, pmix for Open MPI.
# -K1 and mpi4py's runner end all ranks when one fails. Arguments go to `dsgd-bench run`.
srun --mpi="${MPI_PLUGIN:-pmi2}" -K1 python -P -m mpi4py -m dsgd_bench run "${@:-smoke}"
status=$?

# Status 4 means that a trial missed its target, which is a result and not a failure.
exit $((status == 4 ? 0 : status))

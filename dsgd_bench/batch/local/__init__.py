"""A local job queue that runs one job at a time and needs no daemon."""

from dsgd_bench.batch import JobVariables

VARIABLES = JobVariables(
    job="DSGD_BENCH_JOB",
    restarts="DSGD_BENCH_JOB_RESTARTS",
    end="DSGD_BENCH_JOB_END",
    prefix="DSGD_BENCH_JOB",
)
"""Environment variables that the local queue sets in its jobs."""

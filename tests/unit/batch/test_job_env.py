"""Detection of the enclosing batch job."""

from dsgd_bench.batch import job_env, local, slurm


def test_variable_names_are_empty_outside_a_job():
    assert job_env.job_variables({"SLURM_JOB_ID": ""}) == job_env.NO_JOB


def test_local_job_inside_a_slurm_job_takes_precedence():
    environment = {"SLURM_JOB_ID": "7"}
    assert job_env.job_variables(environment) == slurm.VARIABLES
    environment[local.VARIABLES.job] = "nightly"
    assert job_env.job_variables(environment) == local.VARIABLES


def test_variable_names_omit_systems_without_that_variable():
    assert job_env.variable_names("nodes") == ("SLURM_JOB_NUM_NODES",)

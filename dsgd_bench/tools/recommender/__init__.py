"""Algorithm recommendation for a machine and a workload, by simulation."""

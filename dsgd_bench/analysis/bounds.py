"""The lower bound on the time per step; defined in `dsgd_bench.trace.bounds`."""

from dsgd_bench.trace.bounds import step_time_bound

__all__ = ["step_time_bound"]

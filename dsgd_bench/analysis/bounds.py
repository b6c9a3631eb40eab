"""The lower bound on the time per step; defined in `dsgd_bench.trace.bounds`."""

from dsgd_bench.trace.bounds import bound

__all__ = ["bound"]

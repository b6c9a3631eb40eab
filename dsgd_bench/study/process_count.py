"""The default number of processes that simulate the trials of a study."""

from collections.abc import Sequence

from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment, parallel
from dsgd_bench.host.parallel import LIMIT_VARIABLE, count_cores
from dsgd_bench.study.plan import TrialCost
from dsgd_bench.study.process_pool import count_blas_threads


def choose_processes(costs: Sequence[TrialCost]) -> int:
    """Return how many of these trials the cores and the memory allow at a time.

    Raises
    ------
    ConfigError
        If `LIMIT_VARIABLE` is not a number.
    """
    limit = environment.read_integer(LIMIT_VARIABLE) or len(costs)
    uses_gpu = any(cost.trial.compute.device != "cpu" for cost in costs)
    if uses_gpu or limit <= 1:
        return 1
    return max(1, min(limit, _count_by_cores(), _count_by_memory(costs)))


def _count_by_cores() -> int:
    try:
        cores = count_cores()
        threads = max(environment.thread_count(), count_blas_threads())
    except ConfigError:  # a serial simulation does not depend on these variables
        return 1
    return int(cores // threads)


def _count_by_memory(costs: Sequence[TrialCost]) -> int:
    # Planning has built the problems here, with any memory that a plug-in hides.
    least = parallel.measure_peak_bytes()
    return parallel.count_fitting([max(cost.memory or 0, least) for cost in costs])

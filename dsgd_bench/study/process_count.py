"""The default number of processes that simulate the trials of a study."""

import resource
import sys
from collections.abc import Sequence
from itertools import accumulate

from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment
from dsgd_bench.host.parallel import LIMIT_VARIABLE, count_cores
from dsgd_bench.study.plan import TrialCost
from dsgd_bench.study.process_pool import count_blas_threads

MEMORY_SHARE = 0.5
"""Share of the available memory that is planned with, since the estimates are rough."""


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
    available = environment.available_memory()
    if available is None:
        return len(costs)
    # Planning has built the problems here, with any memory that a plug-in hides.
    least = _measure_peak_bytes()
    needs = sorted((max(cost.memory or 0, least) for cost in costs), reverse=True)
    return sum(total <= MEMORY_SHARE * available for total in accumulate(needs))


def _measure_peak_bytes() -> int:
    unit = 1 if sys.platform == "darwin" else 1024
    return unit * resource.getrusage(resource.RUSAGE_SELF).ru_maxrss

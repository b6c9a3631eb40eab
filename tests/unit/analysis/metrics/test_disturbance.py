"""Attribution of the ranks' waiting for a core to causes outside the job."""

import numpy as np
import pytest

from dsgd_bench.analysis.metrics.disturbance import find_disturbance
from dsgd_bench.trace.variables import CPU_VARIABLES


def disturbance(shares_core=0.0, **seconds):
    """Return the disturbance of four ranks in 10 s; other counters are missing."""
    values = dict.fromkeys(CPU_VARIABLES, np.nan) | {"cpu_interval": 10.0} | seconds
    values["shares_core"] = shares_core
    return find_disturbance({name: np.ones(4) * x for name, x in values.items()})


@pytest.mark.parametrize(
    "seconds",
    [
        {},
        {"core_wait": 5.0},
        {"core_wait": 5.0, "foreign_cpu": 1.5, "shares_core": 1.0},
        {"core_wait": 0.1, "foreign_cpu": 300.0},
        {"steal": 0.5},
        {"steal": 0.5, "cpu_interval": 0.0},
    ],
    ids=["unknown", "cause unknown", "own ranks", "spare cores", "small", "no time"],
)
def test_undisturbed(seconds):
    assert disturbance(**seconds) is None


@pytest.mark.parametrize(
    ("seconds", "cause"),
    [
        ({"core_wait": 5.0, "foreign_cpu": 13.0, "shares_core": 1.0}, "processes"),
        ({"core_wait": 8.0, "foreign_cpu": 5.0}, "processes"),
        ({"steal": 4.0, "throttled": 1.0}, "steal"),
        ({"throttled": 5.0}, "quota"),
    ],
)
def test_every_rank_loses_half_of_its_time(seconds, cause):
    result = disturbance(**seconds)
    assert (result.worst_rank, result.any_rank) == pytest.approx((1 / 2, 15 / 16))
    assert cause in result.cause


def test_one_disturbed_rank_is_not_averaged_away():
    result = disturbance(core_wait=np.array([0, 0, 3.0, 0]), foreign_cpu=5.0)
    assert (result.worst_rank, result.any_rank) == pytest.approx((0.3, 0.3))

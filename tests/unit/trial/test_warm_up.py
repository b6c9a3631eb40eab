"""The plan of a trial's untimed warm-up."""

import pytest
from msgspec import structs

from dsgd_bench.spec.trial import ComputeSpec
from dsgd_bench.trial import gradient_time, warm_up
from tests.support.runs import synthetic


@pytest.mark.parametrize("accumulation", [1, 4])
@pytest.mark.parametrize(
    "times",
    [
        {"mode": "emulated", "seconds": 0.1},
        {
            "mode": "emulated",
            "seconds": 0.1,
            "distribution": "lognormal",
            "variation": 0.2,
        },
        {"mode": "emulated", "seconds": 0.1, "distribution": "gamma", "variation": 0.2},
        {"mode": "resampled", "trace": "never-read.h5"},
    ],
    ids=["constant", "lognormal", "gamma", "resampled"],
)
def test_no_source_of_gradient_times_delays_the_warm_up(times, accumulation):
    compute = ComputeSpec(accumulation=accumulation, **times)
    trial = structs.replace(synthetic.make_trial("allreduce"), compute=compute)
    planned = warm_up.plan_warm_up(trial, trial.ranks).trial
    assert gradient_time.for_rank(planned.compute, seed=0, rank=0).seconds(0) == 0.0

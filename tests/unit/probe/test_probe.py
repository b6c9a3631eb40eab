"""The probe without MPI: line fits, sampling, rank pairing and verdicts.

The times are generated from known lines, so the expected results are known.
"""

import numpy as np
import pytest

from dsgd_bench.probe import contention
from dsgd_bench.probe.sampling import (
    SampleSeries,
)
from tests.support.probe_inputs import RATE, SECONDS, SIZES, exact_times


@pytest.mark.parametrize(
    ("size", "factor", "warned"),
    [
        (3 << 20, 1.05, False),
        (3 << 20, 1.2, True),
        (3 << 20, 0.8, True),
        (96, 2, False),
    ],
)
def test_warns_if_the_bandwidth_drifts_during_the_probe(size, factor, warned):
    pair = SampleSeries(
        SIZES, [np.full((1, 2), time) for time in exact_times()]
    ).measured()
    later = dict.fromkeys(
        contention.build_patterns(2), factor * (SECONDS + 8 * size / RATE)
    )
    message = contention.warn_about_drift(
        pair, contention.fit_nic_parameters(2, size, later)
    )
    assert ("probe again" in "".join(message)) == warned

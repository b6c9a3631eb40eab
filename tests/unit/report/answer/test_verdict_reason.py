"""The main reason why one algorithm is slower than another."""

import pytest

from tests.support.runs.report_verdicts import make_runs, single_verdict


@pytest.mark.parametrize(
    ("loser", "reason"),
    [
        ({"spans": {"compute": 1, "waiting": 1}}, "waited 50 % of the time for other"),
        ({"spans": {"compute": 1, "transfer": 3}}, "75 % of the time transferring"),
        ({"epochs": 2.0}, "as many samples"),
        ({"rule": "all-reduce", "all_reduce": 1.5}, "1.50 s for the final all-reduce"),
    ],
)
def test_reason_is_the_largest_contribution(loser, reason):
    assert (
        reason
        in single_verdict(
            make_runs("allreduce", 1.0), make_runs("dpsgd", 2.0, **loser)
        ).sentence
    )

"""The note on a written learning rate or momentum."""

import pytest

from dsgd_bench.cli import applied_rates
from dsgd_bench.config import read_study

STUDY = "problem.hidden=[4]", "algorithm.kind=sgp", "slowdown.kind=none"


@pytest.mark.parametrize(
    ("changes", "ending"),
    [
        (
            "study.ranks=4,8",
            "10 on 4 ranks, 20 on 8 ranks, with momentum 0.3, which is the default of "
            "optimizer.momentum",
        ),
        ("study.ranks=4 optimizer.momentum=0.0", "10 on 4 ranks, with momentum 0"),
        ("study.ranks=8 optimizer.kind=adam", "is applied as 56.6 on 8 ranks"),
        ("study.ranks=8 optimizer.momentum=0.5", None),
    ],
)
def test_only_a_rescaled_or_completed_setting_is_printed(changes, ending):
    study = read_study("sweep", [*STUDY, "optimizer.lr=20", *changes.split()])
    lines = list(applied_rates.describe(study))
    assert [line.endswith(ending) for line in lines] == ([True] if ending else [])

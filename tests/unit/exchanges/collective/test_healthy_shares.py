"""All-reduce without its stragglers: the samples, the step time and the checks."""

import numpy as np
import pytest

from dsgd_bench import simulate
from dsgd_bench.cli import dispatch
from dsgd_bench.exchanges.collective.healthy_shares import HealthyShare


@pytest.mark.parametrize("accumulation", [1, 3])
@pytest.mark.parametrize(
    ("workers", "slow"), [(1, []), (2, [0]), (4, [2]), (16, [0]), (5, [1, 4]), (8, [0])]
)
def test_the_healthy_workers_take_every_sample_once(workers, slow, accumulation):
    total, steps = 4 * workers, workers - len(slow)
    batches = np.arange(total * (steps * accumulation + 1)).reshape(-1, total)
    shares = [HealthyShare(r, workers, slow, 4, accumulation) for r in range(workers)]
    taken = []
    for number in range(steps * accumulation):
        parts = [share.select(batches.__getitem__, number) for share in shares]
        assert [rank for rank, part in enumerate(parts) if not len(part)] == slow
        assert max(map(len, parts)) <= 1.1 * sum(map(len, parts)) / steps
        taken += parts
    assert np.array_equal(np.concatenate(taken), batches[:-1].ravel())


@pytest.mark.slow
@pytest.mark.usefixtures("no_figures")
def test_a_step_takes_as_long_as_on_the_healthy_workers(tmp_path):
    study = {
        "study": {"ranks": 4, "budget": {"steps": 31}},
        "problem": {"kind": "mlp", "batch": 4},
        "compute": {"mode": "emulated", "seconds": 0.3},
        "slowdown": {"kind": "constant", "ranks": [0], "factor": 100},
        "algorithm": {
            "kind": "allreduce-balanced",
            "drop_stragglers": True,
            "buckets": [0, 8],
        },
    }
    results = simulate(study, results=tmp_path, jobs=1, progress=False)
    assert list(results.trials["time_per_step"]) == pytest.approx([0.4] * 2, rel=0.07)
    assert dispatch.main(["report", str(tmp_path / "study")]) == 0

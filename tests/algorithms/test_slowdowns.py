"""Every algorithm is delayed by every kind of slowdown, by the amount it defines."""

import numpy as np
import pytest

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.slowdowns import KINDS, Slowdown
from dsgd_bench.spec.trial import SlowdownSpec
from dsgd_bench.testing.harness import run_rank, worker_records

SECONDS, STEPS, RANKS = 0.01, 4, 3
SLOWDOWNS = {
    "none": SlowdownSpec(),
    "constant": SlowdownSpec("constant", factor=3.0),
    "constant, added": SlowdownSpec("constant", factor=3.0, mode="added"),
    "transient": SlowdownSpec("transient", factor=3.0, probability=0.75),
    "heavy-tailed": SlowdownSpec("heavy-tailed", factor=2.0, alpha=3.0),
    "recorded": SlowdownSpec("recorded", speeds=("0,0,2", "0,1,3", "0,2,4")),
    "pause": SlowdownSpec("pause", duration=3 * SECONDS),
}


def test_every_kind_has_a_case():
    assert {spec.kind for spec in SLOWDOWNS.values()} >= set(KINDS)


@pytest.mark.parametrize("algorithm", list(ALGORITHMS))
def test_gradients_are_delayed_by_their_factors(algorithm):
    """Each completed gradient takes its factor times `SECONDS`.

    An abandoned gradient uses up a draw, so the factors are a subsequence of the draws.
    """
    for name, spec in SLOWDOWNS.items():
        options = {"slowdown": spec, "compute": SECONDS, "steps": STEPS}
        options["settings"] = ALGORITHMS[algorithm].checked_with
        records = World(RANKS).run(
            lambda fabric, options=options: run_rank(fabric, algorithm, **options)
        )
        total = 0.0
        for rank, record in enumerate(worker_records(records)):
            slowdown = Slowdown(spec, seed=0, rank=rank)
            attempts = STEPS + record.counts.get("abandoned", 0)
            draws = (slowdown.factor(step, 0.0) for step in range(attempts))
            if spec.kind == "pause":  # only the first gradient meets it
                draws = iter([1 + spec.duration / SECONDS, *[1.0] * attempts])
            assert len(record.rows) == STEPS
            for injected in record.column("injected"):
                factor = 1 + injected / SECONDS
                assert any(np.isclose(factor, draw) for draw in draws), (name, rank)
                total += injected
        assert (total > 0) == (name != "none"), name

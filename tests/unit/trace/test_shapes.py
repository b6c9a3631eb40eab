"""Consistency of the shapes of a trace's variables."""

import pytest

from dsgd_bench.trace.shapes import check_shapes
from dsgd_bench.trace.variables import VARIABLES


@pytest.mark.parametrize(
    ("shape", "message"),
    [
        ((2,), r"has 1 dimensions, expected 2 \(rank, step\)"),
        ((3, 5), "has length 3 along rank, but the trial has 2"),
        ((2, 6), "has length 6 along step, but start has 5"),
    ],
)
def test_rejects_inconsistent_shape(shape, message):
    check_shapes({"start": (2, 5), "loss": (2, 5)}, 2, VARIABLES)
    with pytest.raises(ValueError, match=f"the variable loss {message}"):
        check_shapes({"start": (2, 5), "loss": shape}, 2, VARIABLES)

"""Checks on two ranks that the further loop states of 7fa615a9 resume."""

import tempfile
from pathlib import Path

import torch

from dsgd_bench.pytorch import get_rank
from tests.integration.compat import loop_states
from tests.integration.compat.released_data import unpack
from tests.support import rank_checks


def later_states_resume():
    with tempfile.TemporaryDirectory() as folder:
        path = unpack("loop-states-7fa615a9", Path(folder)) / f"rank-{get_rank()}.pt"
        stored = torch.load(path, weights_only=True)
    assert stored.keys() == loop_states.LATER_CASES.keys()
    for case, (state, expected) in stored.items():
        last_saved, result = loop_states.train(case, state)
        assert last_saved is state, f"{case} has repeated the steps before the state"
        assert result.isfinite().all(), case
        if case not in loop_states.UNORDERED:
            torch.testing.assert_close(result, expected, rtol=0, atol=1e-12, msg=case)


if __name__ == "__main__":
    rank_checks.main(globals())

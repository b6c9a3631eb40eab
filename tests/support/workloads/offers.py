"""An offer in the test's own process."""

import runpy
import sys

import pytest


def run_offer(script, name="job"):
    """Run a script; return its exit status, or None if it does not exit."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("DSGD_BENCH_OFFER", name)
        patch.setattr("dsgd_bench.pytorch.offer.saving.end_process", sys.exit)
        try:
            runpy.run_path(str(script), run_name="__main__")
        except SystemExit as ended:
            return ended.code
    return None

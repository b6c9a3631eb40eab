"""The integrity checks accept undamaged trials on GPUs, with ballast and 16 bits."""

import pytest

from dsgd_bench.analysis.verification.invariants import verify_trace
from dsgd_bench.trace.reader import open_trace
from tests.support import emulated_cuda
from tests.support.processes.user_scripts import run_module

torch = pytest.importorskip("torch", reason="PyTorch is not installed")

pytestmark = [pytest.mark.slow, pytest.mark.timeout(660)]

STUDY = """
study = { ranks = 2, budget = { steps = 5 } }
problem = { kind = "softmax", data = "digits", batch = 4 }
optimizer = { lr = 0.1 }
compute = { device = "cuda", mode = "emulated", seconds = 0.004, parameters = 100_000 }

[[algorithm]]
kind = ["adpsgd", "adpsgd-shared", "sgp", "osgp"]
communication_dtype = ["float32", "bfloat16"]
"""


def test_staged_transfers_are_checked_and_intact(tmp_path):
    reason = emulated_cuda.why_unavailable()
    if reason and torch.cuda.device_count() < 2:
        pytest.skip(f"there are fewer than two GPUs, and {reason}")
    study, machine = tmp_path / "study.toml", tmp_path / "machine.toml"
    study.write_text(STUDY)
    machine.write_text('gpu = { transport = "staged" }')
    options = "--machine", machine, "--results", tmp_path / "results"
    run_module(2, "dsgd_bench", "run", study, *options, on_gpus=True)
    traces = [open_trace(path) for path in tmp_path.rglob("trace.h5")]
    assert len(traces) == 8
    for trace in traces:
        assert trace.counts["transfer_checks"] == 2
        assert not verify_trace(trace).failed

"""The same study on the host and on a GPU, through the command line, on two ranks."""

from collections.abc import Callable
from pathlib import Path
from subprocess import CompletedProcess

import pytest

from dsgd_bench.trace import reader

pytestmark = pytest.mark.gpu

pytest.importorskip("cupy", reason="CuPy is an extra, and not installed here")

STUDY = """
[study]
ranks = 2
budget = { steps = 30 }
[problem]
kind = "KIND"
dtype = "DTYPE"
data = "digits"
batch = 32
[optimizer]
lr = 0.2
momentum = 0.9
weight_decay = 1e-3
[[algorithm]]
kind = ["allreduce", "dpsgd", "sgp"]
[compute]
device = ["cpu", "cuda"]
"""

Curves = dict[tuple[str, str], list[float]]
Command = Callable[..., CompletedProcess[str]]


def curves(folder: Path) -> Curves:
    """Return the losses at all evaluation points, by algorithm and device."""
    actual: Curves = {}
    for path in sorted(folder.glob("*/trace.h5")):
        run = reader.open_trace(path)
        loss = run["loss_of_mean"].tolist()
        actual[run.trial.algorithm.kind, run.trial.compute.device] = loss
    return actual


@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("kind", "dtype", "tolerance"),
    [
        # Rounding errors are 1e-16 or 6e-8 times the length of the longest sum (a few
        # hundred), and each of 30 steps of a smooth map amplifies them by less than 2.
        ("softmax", "float64", 1e-10),
        ("softmax", "float32", 1e-3),
        ("mlp", "float64", 1e-8),
    ],
)
def test_host_and_gpu_loss_curves_match(
    dsgd_bench: Command, tmp_path: Path, kind: str, dtype: str, tolerance: float
) -> None:
    study = STUDY.replace("KIND", kind).replace("DTYPE", dtype)
    (tmp_path / "alike.toml").write_text(study)
    process = dsgd_bench("run", "alike.toml")
    assert process.returncode == 0, process.stdout + process.stderr
    actual = curves(tmp_path / "results" / "alike")
    assert len(actual) == 6
    for algorithm in ("allreduce", "dpsgd", "sgp"):
        assert actual[algorithm, "cuda"] == pytest.approx(
            actual[algorithm, "cpu"], rel=tolerance
        )


def test_trace_records_device_and_transport(
    dsgd_bench: Command, tmp_path: Path
) -> None:
    study = STUDY.replace("KIND", "softmax").replace("DTYPE", "float32")
    (tmp_path / "one.toml").write_text(study)
    process = dsgd_bench(
        "run", "one.toml", "--set", "compute.device=cuda", "--set", "algorithm.kind=sgp"
    )
    assert process.returncode == 0, process.stdout + process.stderr
    (path,) = (tmp_path / "results" / "one").glob("*/trace.h5")
    origin = reader.open_trace(path).provenance
    assert len(origin["gpus"]) == 2
    assert origin["gpu_transport"]["windows"] in ("staged", "ipc")
    assert "CuPy" in origin["gpu"][0]

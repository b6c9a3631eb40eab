"""The same study on the host and on a GPU, through the command line, on two ranks."""

import json
from collections.abc import Callable
from pathlib import Path
from subprocess import CompletedProcess

import pytest

from dsgd_bench.trace import reader
from tests.support.worlds import LOOPBACK_NCCL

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
    """Return each step's losses and the final one, by algorithm and device.

    Evaluation points lie on a grid of times, so their steps differ between devices.
    """
    actual: Curves = {}
    for path in sorted(folder.glob("*/trace.h5")):
        run = reader.open_trace(path)
        loss = [*run["loss"].reshape(-1).tolist(), run["loss_of_mean"][-1]]
        assert len(loss) > 30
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


@pytest.mark.timeout(300)
@pytest.mark.parametrize(("ranks", "group"), [(1, 1), (2, 1), (2, 2)])
def test_nccl_and_host_loss_curves_match(
    dsgd_bench: Command,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    ranks: int,
    group: int,
) -> None:
    from dsgd_bench.arrays import cuda
    from dsgd_bench.fabric.gpu import nccl_library

    if error := nccl_library.load_error():
        pytest.skip(error)
    launcher = ["mpiexec", "-n", "{ranks}"]
    if cuda.count_gpus() < ranks:
        launcher += "sh", "-c", 'NCCL_HOSTID=$$ exec "$@"', "sh"
        for name, value in LOOPBACK_NCCL.items():
            monkeypatch.setenv(name, value)
    kinds = ["allreduce", "allreduce-bucketed", "allreduce-compressed"]
    study = STUDY.replace("KIND", "softmax").replace("DTYPE", "float64")
    study = study.replace('["allreduce", "dpsgd", "sgp"]', str(kinds))
    study = study.replace("ranks = 2", f"ranks = {ranks}\nranks_per_worker = {group}")
    (tmp_path / "nccl.toml").write_text(study)
    for device, collectives in (("cpu", "auto"), ("cuda", "nccl")):
        (tmp_path / "here.toml").write_text(
            f'launcher = {json.dumps(launcher)}\ngpu.collectives = "{collectives}"'
        )
        options = "--machine", "here.toml", "--set", f"compute.device={device}"
        process = dsgd_bench("run", "nccl.toml", *options, "--results", device)
        assert process.returncode == 0, process.stdout + process.stderr
    on_host, on_gpu = (curves(tmp_path / name / "nccl") for name in ("cpu", "cuda"))
    for kind in kinds:  # the codec amplifies rounding errors
        assert on_gpu[kind, "cuda"] == pytest.approx(on_host[kind, "cpu"], rel=1e-3)
    for path in (tmp_path / "cuda" / "nccl").glob("*/trace.h5"):
        library = reader.open_trace(path).provenance["gpu_collectives"]
        assert library["version"] == nccl_library.version()
        assert library["network"] != "unknown"

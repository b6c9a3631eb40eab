"""The cost that `submit` prints, and its check for CuPy."""

import re

import pytest

from dsgd_bench.arrays import cuda_environment
from dsgd_bench.study.submission import gpu_estimate, submit
from tests.support.paths import ROOT
from tests.support.processes.slurm_jobs import (
    build_submission,
    replace_in_file,
    run_submit,
    submitted_folders,
)

pytestmark = pytest.mark.usefixtures("submit_folder", "slurm_control")

RESNET = """
study = { ranks = 4, budget = { steps = 2_000_000 } }
problem = { kind = "resnet20", samples = 128, batch = 32 }
algorithm = { kind = "allreduce" }
compute = { device = "cuda" }
"""


def add_to_slurm(folder, lines):
    replace_in_file(folder / "machine.toml", ("[slurm]", f"[slurm]\n{lines}"))


@pytest.mark.parametrize("gpus", ["gpus_per_node = 4", "options = ['--gres=gpu:a:4']"])
@pytest.mark.parametrize(("restarts", "array"), [(0, 1), (3, 1), (99, 2)])
def test_every_maximum_counts_every_start(gpus, restarts, array, submit_folder, capsys):
    add_to_slurm(submit_folder, f"{gpus}\nrestarts = {restarts}\narray = {array}")
    run_submit("--dry-run")
    out = capsys.readouterr().out
    node_hours = (1 + 2) * array * (1 + restarts)
    assert f"core-hours estimated, {6 * node_hours} at most" in out
    assert f"0.38 GPU-hours estimated, {4 * node_hours} at most" in out  # 114 s x 12
    assert f"0.095 node-hours estimated, {node_hours} at most" in out  # 114 s x 3


@pytest.mark.parametrize("batch", [32, 128])
def test_the_gradient_times_are_the_measured_ones(batch):
    text = (ROOT / "results" / "gpu" / "h200-rates.csv").read_text()
    (milliseconds,) = re.findall(rf"ResNet-20 on {batch} images,([\d.]+),ms", text)
    seconds = gpu_estimate.FIXED_SECONDS + batch * gpu_estimate.SECONDS_PER_IMAGE
    assert 1000 * seconds == pytest.approx(float(milliseconds), abs=1e-3)


def test_resnet_on_gpus_gets_a_named_estimate_and_a_warning(submit_folder, capsys):
    (submit_folder / "study.toml").write_text(RESNET)
    run_submit("--dry-run")
    out = capsys.readouterr().out
    assert "6.47 GPU-hours estimated" in out  # 8 million gradients of 2.912 ms
    assert "H200" in out
    assert "increase slurm.time" in out
    assert re.search(r"disk: about [12]\.\d+ GiB of results.* GiB of checkpoints", out)


def test_the_estimate_has_the_pauses_and_a_stragglers_fixed_cost(submit_folder):
    straggler = 'slowdown = {kind="constant", ranks=[0], factor=10, mode="added"}'
    (submit_folder / "study.toml").write_text(RESNET + straggler)
    changes = "algorithm.kind=allreduce-balanced", "measure.evaluate_every=100"
    (group,) = submit.plan_submission(build_submission(submit_folder, *changes)).groups
    assert group.seconds == pytest.approx(2e6 * 10 * 1.975e-3 + 2e4 * 0.5)


@pytest.mark.parametrize("has_cupy", [False, True])
@pytest.mark.parametrize("device", ["cpu", "cuda"])
def test_missing_cupy_is_named_but_stops_no_job(
    device, has_cupy, slurm_control, monkeypatch, capsys
):
    monkeypatch.setattr(cuda_environment, "has_cupy", lambda: has_cupy)
    run_submit("--set", f"compute.device={device}")
    is_named = "needs CuPy" in capsys.readouterr().err
    assert is_named == (device == "cuda" and not has_cupy)
    assert len(submitted_folders(slurm_control)) == 2

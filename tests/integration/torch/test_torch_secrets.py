"""A workload's secrets reach no file of the report, no bundle and no archive."""

import json
from pathlib import Path

import pytest

from dsgd_bench.report import read_report
from dsgd_bench.report.report import TEXT_FILES
from dsgd_bench.tools.bundles import bundle
from tests.support.runs.bundle_files import read_members
from tests.support.runs.private_results import private_markers

pytest.importorskip("torch", reason="PyTorch is not installed")

WORKLOAD = """
import json, os
from pathlib import Path

import torch
from dsgd_bench.pytorch import Workload

KEY = "SECRETsource"

def make(hf_token="", wandb_key="", url=""):
    logins = os.environ["SERVICE"], json.loads(Path("logins.json").read_text())
    x = torch.randn(256, 8, generator=torch.Generator().manual_seed(0))
    data = torch.utils.data.TensorDataset(x, (x[:, 0] > 0).long())
    loss = torch.nn.functional.cross_entropy
    return Workload(torch.nn.Linear(8, 2), data, loss=loss, optimizer="adam", batch=16)
"""

RIVAL = """
from dsgd_bench.algorithms.kit import Facts, algorithm

@algorithm("mine", Facts())
def mine(x, worker, api_key: str = "SECRETdefault"):
    "Fail in the first step."
    yield x
    raise RuntimeError("the server refused SECRET" + "error")
"""

SETTINGS = (
    "problem.hf_token=SECRETargument",
    "problem.wandb_key=SECRETkey",
    'problem.url="https://me:SECRETlogin@data.invalid/x?sig=SECRETquery"',
    "study.ranks=2",
    "study.reference_ranks=2",
    "optimizer.lr=0.05",
    "study.budget.samples=800",
    "measure.target.loss=0.5",
)


@pytest.mark.slow
def test_no_secret_leaves_the_folder(command, monkeypatch, no_figures, tmp_path):
    monkeypatch.setenv("SERVICE", "SECRETvariable")
    monkeypatch.setenv("UCX_AUTH", "SECRETtuning")
    monkeypatch.setenv("DSGD_BENCH_SIMULATED_SEEDS", "0")
    Path("logins.json").write_text(json.dumps({"password": "SECRETfile"}))
    Path("secret_model.py").write_text(WORKLOAD)
    Path("failing_rival.py").write_text(RIVAL)
    status, errors = command(
        *("simulate", "sweep", "-j", 1, "--workload", "secret_model.py:make"),
        *("--gradient-time", "4ms", "--algorithms", "adpsgd"),
        *("--add", "failing_rival.py:mine"),
        *(f"--set={setting}" for setting in SETTINGS),
    )
    assert status in (0, 4), errors
    folder = tmp_path / "results" / "sweep"
    assert "SECRETerror" in read_report(folder).terminal()  # for its owner

    assert command("bundle", folder) == (0, "")
    assert command("archive", folder) == (0, "")
    files = read_members(tmp_path / "sweep.tar.gz")
    files["archive.db"] = Path("archive.db").read_bytes()
    for name in TEXT_FILES:
        if (folder / name).exists():
            files[name] = (folder / name).read_bytes()
    assert b"its run failed" in files["report.html"]
    assert {name for name in files if private_markers(files[name])} == set()
    assert bundle.check_bundle(tmp_path / "sweep.tar.gz").differences == ()

    assert command("bundle", folder, "--include-errors") == (0, "")
    members = read_members(tmp_path / "sweep.tar.gz").values()
    assert private_markers(*members) == {b"SECRETerror"}

"""NCCL's log and its installation check, which need neither CuPy nor NCCL."""

import os
import subprocess
import sys

import pytest

from dsgd_bench.fabric.gpu import nccl_library

PROGRAM = """
import os
from dsgd_bench.fabric.gpu import nccl_library

with nccl_library.capture_log():
    log = open(os.environ["NCCL_DEBUG_FILE"], "w", buffering=1)  # read once, as by NCCL
    log.write("host:1:1 [0] NCCL INFO Using network IB\\n")
    log.write("\\nhost:1:1 [0] init.cc:1 NCCL WARN during the set-up\\n")
print(nccl_library.network())
log.write("\\nhost:1:1 [0] net.cc:2 NCCL WARN later, from PyTorch\\n")
"""


@pytest.mark.parametrize("source", ["warn", "ATTN", "file", "nowhere"])
def test_requested_warnings_are_printed_once(tmp_path, source):
    variables = {k: v for k, v in os.environ.items() if not k.startswith("NCCL_")}
    level = "WARN" if source == "file" else "VERSION"
    (tmp_path / "nccl.conf").write_text(f"NCCL_DEBUG={level}\n")
    variables["NCCL_CONF_FILE"] = str(tmp_path / "nccl.conf")
    if source in ("warn", "ATTN"):
        variables["NCCL_DEBUG"] = source
    command = [sys.executable, "-c", PROGRAM]
    done = subprocess.run(
        command, env=variables, capture_output=True, text=True, check=True
    )
    assert done.stdout == "IB\n"
    warnings = [line.partition("WARN ")[2] for line in done.stderr.splitlines()]
    expected = ["during the set-up", "later, from PyTorch"]
    assert warnings == ([] if source == "nowhere" else expected)


def test_hidden_gpus_are_traced_to_their_slurm_option(tmp_path, monkeypatch):
    log = tmp_path / "log"
    log.write_text("p2p.cc:1 NCCL WARN Cuda failure 101 'invalid device ordinal'\n")
    monkeypatch.setenv("NCCL_DEBUG_FILE", str(log))
    assert "--gpus-per-task by --gpus-per-node" in nccl_library.explain(OSError())


def test_two_nccl_wheels_in_one_folder_are_rejected(tmp_path, monkeypatch):
    for name in nccl_library.WHEELS:
        info = tmp_path / f"{name.replace('-', '_')}-2.30.7.dist-info"
        info.mkdir()
        (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}\n")
    monkeypatch.syspath_prepend(tmp_path)
    assert (
        "pip uninstall nvidia-nccl-cu12 nvidia-nccl-cu13" in nccl_library.load_error()
    )

"""Timings, memory use and roofline fractions of ``bench kernels``."""

import json
import sys

from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.tools import bench
from dsgd_bench.tools.bench.kernel_cases import KernelCase
from dsgd_bench.tools.bench.kernels import KernelOptions, KernelTimings
from dsgd_bench.tools.bench.kernels import benchmark_kernels as time_kernels
from tests.support.benchmark_output import parse_foms


def test_times_fused_and_naive_kernels_and_writes_json(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("dsgd_bench.tools.bench.kernels.SAMPLE_SECONDS", 0.0)
    monkeypatch.setattr("dsgd_bench.tools.bench.kernels.MATRIX_ORDER", {"cpu": 16})
    argv = ["-m", "1M", "-i", "2", "-x", "0", "--json", str(tmp_path / "out.json")]
    monkeypatch.setitem(sys.modules, "torch", None)
    monkeypatch.delitem(
        sys.modules, "dsgd_bench.tools.bench.torch_reference", raising=False
    )
    monkeypatch.delattr(bench, "torch_reference", raising=False)
    options = KernelOptions.from_argv(argv)
    World(1).run(lambda fabric: time_kernels(fabric, options))
    lines = capsys.readouterr().out.splitlines()
    assert lines[0].startswith("# dsgd-bench kernels")
    assert lines[-1] == " ".join(["dsgd-bench bench kernels", *argv])
    assert any(line.startswith("# No PyTorch: cannot be loaded") for line in lines)
    assert not any("PyTorch(us)" in line for line in lines)
    foms = parse_foms(lines)
    assert foms["kernel_share_update_1MiB"][1] == "%"
    written = json.loads((tmp_path / "out.json").read_text())
    assert written["provenance"]["host"]
    rows = {row["kernel"]: row for row in written["rows"]}
    assert len(rows["update"]["seconds"]) == 2
    # the blocks of `Scratch` are preallocated; views and iterators are small
    for name, row in rows.items():
        if row["size"] and name != "cross-entropy, both ways":  # allocates per sample
            assert row["temporary_bytes"] < 0.1 * 1024**2, name
            assert row["naive_temporary_bytes"] > 0.2 * 1024**2, name


def test_roofline_fraction_is_lower_bound_over_time():
    case = KernelCase("update", lambda: None, lambda: None, nbytes=500)
    timings = KernelTimings(case, "100", [4.0], [9.0], [1.0], 200, 0, 0)
    # a copy moves 200 bytes/s, so 500 bytes need 2.5 s; the measured time is 4 s
    assert timings.roofline_fraction == 2.5 / 4.0

"""Options, timing loop and output of ``bench problems``, without real timings."""

import json
import sys

import numpy as np
import pytest

from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.tools.bench.gradient_cases import NETWORKS
from dsgd_bench.tools.bench.gradients import (
    MISSING_CELL,
    GradientTimings,
    ProblemOptions,
    benchmark_gradients,
    format_results,
    time_gradients,
)
from dsgd_bench.tools.bench.roofline import Roofline

ROOFLINE = Roofline(bandwidth=1e10, flop_rate=1e11)


def test_empty_argv_gives_the_defaults():
    assert ProblemOptions.from_argv([]) == ProblemOptions()
    assert ProblemOptions().names == tuple(NETWORKS)


def test_parses_the_workload_options():
    argv = ["--problem", "mlp,mlp-wide", "--batch", "8,64", "--threads", "2"]
    argv += ["--dtype", "float64", "--no-compile", "-i", "3"]
    options = ProblemOptions.from_argv(argv)
    assert options.names == ("mlp", "mlp-wide")
    assert options.batches == (8, 64)
    assert (options.threads, options.dtype, options.iterations) == (2, "float64", 3)
    assert options.torch
    assert not options.compiled


@pytest.mark.parametrize(
    "argv",
    [["--problem", "vgg"], ["--batch", "0"], ["--batch", "9999"], ["--threads", "0"]],
)
def test_invalid_option_exits_with_status_2(argv, capsys):
    with pytest.raises(SystemExit) as exit_info:
        ProblemOptions.from_argv(argv)
    assert exit_info.value.code == 2
    assert argv[0] in capsys.readouterr().err


def test_variants_get_equal_run_counts_and_the_same_batches():
    seen = {"ours": [], "eager": []}

    def form(name):
        def gradient(positions):
            seen[name].append(int(positions[0]))
            return 0.0

        return gradient

    batches = [np.array([k]) for k in range(3)]
    options = ProblemOptions(iterations=4, warm_up=1)
    seconds = time_gradients({name: form(name) for name in seen}, batches, options)
    assert {name: len(times) for name, times in seconds.items()} == {
        "ours": 4,
        "eager": 4,
    }
    assert all(took > 0 for times in seconds.values() for took in times)
    assert all(set(indices) == {0, 1, 2} for indices in seen.values())


def make_timings(**seconds):
    errors = dict.fromkeys(set(seconds) - {"ours"}, 2e-7)
    return GradientTimings("mlp", 32, 4810, 1e-4, seconds, errors)


def test_table_shows_time_ratio_and_error_of_pytorch():
    times = {"ours": [0.001] * 9, "eager": [0.002] * 9, "compiled": [0.0005] * 9}
    heading, line, *figures = format_results(
        [make_timings(**times)], ProblemOptions(argv=("-f",))
    )
    assert heading.startswith("# Problem")
    assert "Eager/built-in" in heading
    cells = line.split()
    assert cells[:6] == ["mlp", "32", "4810", "1", "0.1", "10"]
    assert cells[6:11] == ["2", "2.000", "2.000", "2.000", "2.0e-07"]
    assert cells[11:13] == ["0.5", "0.500"]
    assert "FOM gradient_over_floor_mlp_32 10 1" in figures
    assert "FOM torch_eager_over_ours_mlp_32 2 1" in figures
    assert figures[-1] == "dsgd-bench bench problems -f"


def test_missing_pytorch_results_are_dashes():
    heading, line, *figures = format_results(
        [make_timings(ours=[0.001] * 9)], ProblemOptions()
    )
    assert line.split()[6:] == [MISSING_CELL] * 10
    assert len(heading.split("  ")) > 1
    assert not [figure for figure in figures if "torch" in figure]


@pytest.fixture
def bench(monkeypatch, capsys):
    """Return a function that runs the benchmark with a fake roofline for its output."""
    monkeypatch.setattr(
        "dsgd_bench.tools.bench.gradients.measure_roofline",
        lambda device, options: ROOFLINE,
    )

    def run(**options):
        short = {"names": ("mlp",), "iterations": 2, "warm_up": 0, "compiled": False}
        parsed = ProblemOptions(**{**short, **options})
        World(1).run(lambda fabric: benchmark_gradients(fabric, parsed))
        return capsys.readouterr().out.splitlines()

    return run


def test_reports_why_pytorch_is_unavailable(bench, monkeypatch):
    monkeypatch.setitem(sys.modules, "dsgd_bench.tools.bench.torch_reference", None)
    monkeypatch.delattr(
        "dsgd_bench.tools.bench.torch_reference", raising=False
    )  # if imported
    lines = bench()
    assert any(line.startswith("# No PyTorch: cannot be loaded") for line in lines)
    (row,) = [line for line in lines if line.startswith("mlp ")]
    assert row.split()[6:] == [MISSING_CELL] * 10


def test_json_contains_all_samples(bench, tmp_path):
    argv = ["--no-torch", "--json", str(tmp_path / "new" / "out.json")]
    options = ProblemOptions.from_argv(argv)
    lines = bench(torch=False, json=options.json, argv=options.argv)
    written = json.loads(options.json.read_text())
    assert written["command"] == lines[-1]
    assert written["provenance"]["host"]
    assert f"# PyTorch: {written['device']['No PyTorch']}" in [
        line.replace("No PyTorch", "PyTorch") for line in lines
    ]
    (row,) = written["rows"]
    assert row["name"] == "mlp"
    assert len(row["seconds"]["ours"]) == 2

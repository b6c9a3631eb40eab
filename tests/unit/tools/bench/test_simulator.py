"""Output of ``bench simulator``."""

import pytest

from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.tools.bench.simulator import SimulatorOptions, benchmark_simulator


@pytest.mark.exhaustive
def test_times_full_and_timing_only_simulations(
    capsys: pytest.CaptureFixture[str],
) -> None:
    argv = ["-n", "2,5", "--steps", "3", "--dimension", "10", "-i", "2"]
    argv += ["--digits", "3"]
    options = SimulatorOptions.from_argv(argv)
    World(1).run(lambda fabric: benchmark_simulator(fabric, options))
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "# dsgd-bench simulator: throughput and memory use"
    rows = [line.split() for line in lines if line[0].isdigit()]
    assert [row[0] for row in rows] == ["2", "5"]
    assert all(float(cell) > 0 for row in rows for cell in row)
    figures = dict(line.split()[1:3] for line in lines if line.startswith("FOM "))
    assert float(figures["worker_steps_5"]) == pytest.approx(
        float(rows[1][1]), rel=0.01
    )
    assert float(figures["worker_steps_over_bare_5"]) > 0
    assert float(figures["timing_only_over_bare_5"]) > 0
    assert float(figures["worker_steps_digits_3"]) > 0
    assert float(figures["peak_memory_5"]) >= float(figures["peak_memory_2"]) > 0
    assert lines[-1] == "dsgd-bench bench simulator " + " ".join(argv)

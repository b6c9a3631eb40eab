"""Output of ``bench startup``, without launching ranks."""

from dsgd_bench.tools.bench.startup import (
    PHASES,
    StartupOptions,
    StartupTimings,
    format_results,
)


def test_reports_the_ratio_of_medians():
    phases = [dict.fromkeys(PHASES, seconds) for seconds in (0.5, 1.0, 9.0)]
    timings = {2: StartupTimings([2.0, 4.0, 100.0], phases, [9.0, 10.0, 50.0])}
    lines = format_results(timings, StartupOptions.from_argv(["-n", "2", "-i", "3"]))
    assert "FOM startup_ratio_2 1.5 1" in lines
    assert "FOM startup_command_ratio_2 2.5 1" in lines
    assert lines[1].split()[:4] == ["2", "4", "6", "1.50"]
    assert lines[-1] == "dsgd-bench bench startup -n 2 -i 3"

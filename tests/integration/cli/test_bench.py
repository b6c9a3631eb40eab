"""The ``bench`` command."""

import pytest

from dsgd_bench.tools.bench.startup import PHASES
from tests.integration.cli.command_line import CommandRunner


@pytest.mark.exhaustive
def test_startup_benchmark_reports_every_phase(
    dsgd_bench: CommandRunner,
) -> None:
    process = dsgd_bench("bench", "startup", "-n", "2", "-i", "1", "-x", "0")
    assert process.returncode == 0, process.stdout + process.stderr
    (row,) = [line.split() for line in process.stdout.splitlines() if line[:2] == "2 "]
    seconds = [float(cell) for cell in row[4:]]
    assert len(seconds) == len(PHASES) + 2  # and the run command, with its ratio
    assert min(seconds) > 0

"""The whole default sweep in the simulator, with its seeds and its figures."""

import pytest

from dsgd_bench.api.simulated_seeds import SEEDS, SEEDS_VARIABLE
from tests.integration.cli import command_line
from tests.support.runs.summaries import read_verdicts

TIMEOUT_SECONDS = 1800


@pytest.mark.timeout(TIMEOUT_SECONDS + 60)
def test_the_default_sweep_has_its_estimates_and_withholds_none(
    dsgd_bench, monkeypatch
):
    monkeypatch.delenv(SEEDS_VARIABLE)
    monkeypatch.delenv("DSGD_BENCH_MAX_PROCESSES")
    monkeypatch.setattr(command_line, "TIMEOUT_SECONDS", TIMEOUT_SECONDS)
    process = dsgd_bench("simulate", "sweep", PYTHONPATH="")
    assert process.returncode == 0, process.stderr
    assert "FOM trials_invalid 0 count" in process.stdout

    folder = dsgd_bench.folder / "results/sweep"
    verdicts = read_verdicts(folder)
    assert all(verdict["fastest"] and not verdict["doubts"] for verdict in verdicts)
    assert not [x["estimate_withheld"] for x in verdicts if x["estimate_withheld"]]
    estimates = [verdict for verdict in verdicts if verdict["estimated_speedup"]]
    assert {verdict["estimate_seeds"] for verdict in estimates} == {SEEDS}
    (delays,) = (verdict for verdict in estimates if "tail" in verdict["slowdown"])
    assert delays["estimated_speedup_is_significant"]
    assert any("parameters" in verdict["case"] for verdict in estimates)
    assert list(folder.rglob("*.png"))

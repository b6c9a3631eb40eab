"""The announced duration of a workload's simulated sweep."""

import re
import shlex
from pathlib import Path

import pytest

from dsgd_bench.cli import dispatch, pilot_announcement
from dsgd_bench.cli.commands import simulate
from dsgd_bench.study import durations
from dsgd_bench.study.pilot import calibration
from tests.integration.torch.test_sweep_costs import SWEEP, WORKLOAD

pytestmark = pytest.mark.slow

LINE = f"simulate {SWEEP} --gradient-time 4ms --ranks 2 -j 1"


@pytest.fixture(autouse=True)
def _count_runs_as_seconds(tmp_path, monkeypatch):
    pytest.importorskip("torch", reason="PyTorch is not installed")
    monkeypatch.chdir(tmp_path)
    Path("mine.py").write_text(WORKLOAD)
    monkeypatch.setattr(durations, "estimate_trials", lambda x, *_: [1.0] * len(x))
    for module in pilot_announcement, simulate:
        monkeypatch.setattr(module, "format_roughly", "{:.0f} s".format)


def interrupt(*_):
    raise KeyboardInterrupt


@pytest.mark.parametrize(
    ("option", "pattern"),
    [
        ("", r"whole command takes about (\d+)"),
        ("--dry-run", r"trials need about (\d+)"),
    ],
)
def test_searches_and_confirmation_are_announced(option, pattern, monkeypatch, capsys):
    monkeypatch.setattr(calibration, "obtain_record", interrupt)

    def count_runs(options):
        dispatch.main(shlex.split(f"{LINE} {option} {options}"))
        return int(re.search(pattern, capsys.readouterr().err)[1])

    plain, searched = count_runs(""), count_runs("--contenders")
    assert searched - plain == 2 * 3 * 3  # two sides, three rates, three seeds
    assert count_runs("--contenders --confirm") - searched == 2 * 6

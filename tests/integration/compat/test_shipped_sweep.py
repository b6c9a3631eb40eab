"""The shipped sweep of 0.8.0 keeps its results, and its copies keep their meaning."""

import json
from pathlib import Path

import pytest

from dsgd_bench.cli import dispatch
from tests.integration.compat.released_data import unpack
from tests.integration.compat.released_names import figures_of_merit
from tests.integration.compat.shipped_sweep import describe_copy

pytestmark = [pytest.mark.slow, pytest.mark.ci]


@pytest.fixture(autouse=True)
def stored(tmp_path, monkeypatch, no_figures):
    monkeypatch.chdir(unpack("sweep-0.8.0", tmp_path))


def test_a_copy_keeps_its_trials_and_rates():
    assert describe_copy() == json.loads(Path("copy.json").read_text())


def test_the_stored_trials_keep_their_fom_lines(capsys):
    assert dispatch.main(["report", "results/sweep"]) == 0
    printed = figures_of_merit(capsys.readouterr().out)
    released = figures_of_merit(Path("sweep.fom").read_text())
    kinds = ("allreduce", "allreduce-balanced", "adpsgd")
    labels = [f"[{kind},ranks=4,slowdown=10x" for kind in kinds]
    names = [name for name in released if any(label in name for label in labels)]
    assert len(names) > 30
    assert [printed.get(name) for name in names] == [released[name] for name in names]

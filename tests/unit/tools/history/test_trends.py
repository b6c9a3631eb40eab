"""History of a configuration: one row per measurement, with changes marked."""

import re
from dataclasses import replace

import numpy as np
import pytest

from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.analysis.metrics.run_record import TargetMetrics
from dsgd_bench.cli import dispatch
from dsgd_bench.errors import ConfigError
from dsgd_bench.report.tables.numbers import MISSING
from dsgd_bench.tools.history import archive, trends
from dsgd_bench.tools.history.run_set import RunSet
from tests.support.runs import synthetic

REPEATS = 10


def nightly_runs(day, commit, seconds, kind="allreduce", host="node1"):
    """Return one day's runs of a configuration, with times around a given value."""
    run = summarize(synthetic.make_trace(synthetic.make_trial(kind)))
    stream = np.random.default_rng(day)
    for repeat, noise in enumerate(stream.normal(0.0, 0.01, REPEATS)):
        trial = replace(run.trial, id=f"{kind}{repeat}", repeat=repeat, seed=repeat)
        origin = {
            "time_utc": f"2026-12-{day:02}T03:{repeat:02}:00Z",
            "host": {"name": host, "cpu": "a CPU"},
            "commit": {"hash": commit * 40},
        }
        at = TargetMetrics(seconds * (1.0 + noise))
        yield replace(run, trial=trial, provenance=origin, target=at)


def five_nights():
    """Return five nights of runs: two share a commit, and the last two are slower."""
    nights = [("a", 1.0), ("a", 1.0), ("b", 1.0), ("c", 1.2), ("d", 1.2)]
    runs = [
        run for day, night in enumerate(nights, 1) for run in nightly_runs(day, *night)
    ]
    return RunSet("archive.db", (*runs, *nightly_runs(3, "b", 2.0, "adpsgd")))


def test_one_entry_per_night_with_significant_changes_marked():
    (result,) = trends.select_histories(five_nights(), ["allreduce"])
    assert [entry.started[:10] for entry in result.entries] == [
        f"2026-12-0{day}" for day in range(1, 6)
    ]
    assert [entry.is_significant for entry in result.entries] == [False] * 3 + [
        True,
        False,
    ]
    cells = trends.history_table(result).cells
    assert [row[1] for row in cells] == [c * 12 for c in "aabcd"]
    assert [row[5] for row in cells][3] == "slower"
    assert cells[3][4].startswith("1.2")


def test_change_of_host_is_listed():
    runs = [*nightly_runs(1, "a", 1.0), *nightly_runs(2, "b", 1.0, host="node2")]
    (result,) = trends.select_histories(RunSet("archive.db", tuple(runs)))
    assert [row[-1] for row in trends.history_table(result).cells] == [
        MISSING,
        "host.name",
    ]


def test_filters_match_parts_of_names():
    runs = five_nights()
    assert len(trends.select_histories(runs)) == 2
    name = trends.select_histories(runs, ["adpsgd", "ranks=4"])[0].name
    assert [each.name for each in trends.select_histories(runs, [name])] == [name]
    assert len(trends.select_histories(runs, ["problem.batch=32,seed=3"])) == 2
    with pytest.raises(ConfigError, match=r"that matches sgp: .* as adpsgd,"):
        trends.select_histories(runs, ["sgp"])


@pytest.mark.usefixtures("any_trace_is_valid")
def test_command_prints_the_table_and_writes_the_figure(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert dispatch.main(["history"]) == 2
    assert "archive.db cannot be opened" in capsys.readouterr().err
    synthetic.save(synthetic.make_trace(synthetic.make_trial()), tmp_path / "toy")
    assert dispatch.main(["archive", "toy"]) == 0
    assert dispatch.main(["history", "allreduce", "--figure", "new/over.svg"]) == 0
    output = capsys.readouterr().out
    assert re.search(r"^allreduce,ranks=4,slowdown=none:$", output, re.M)
    assert re.search(r"^2025-01-01T00:00 +\S +1 +[\d.]+ +\S ", output, re.M)
    assert "<svg" in (tmp_path / "new" / "over.svg").read_text()
    assert archive.split_selectors("archive.db@2025-01")[1] == ["2025-01"]

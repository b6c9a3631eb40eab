"""Figure-of-merit lines and the final status line."""

import re

import pytest

from dsgd_bench.cli import dispatch
from dsgd_bench.config.identity import trial_id
from dsgd_bench.report import read_report
from dsgd_bench.report.export import fom
from tests.support.runs import synthetic, tuned_runs
from tests.support.runs.saved_study import SENTINEL, save_study

pytestmark = pytest.mark.usefixtures("any_trace_is_valid", "few_figures_in_module")

FOM = re.compile(r"^FOM (\S+) (-?(?:\d[\d.e+-]*|inf)) (\S+)$")


def standing(tmp_path, *trials):
    return read_report(save_study(tmp_path, *trials)).status()


def test_every_line_has_a_name_a_number_and_a_unit(tmp_path):
    shown = standing(
        tmp_path,
        synthetic.make_trial("adpsgd", factor=10.0),
        synthetic.make_trial("allreduce", target=1e-9),
        synthetic.make_trial("localsgd", settings={"every": 4}),
        synthetic.make_trial("dpsgd", settings={"graph": "random-regular:2"}, repeat=1),
    )
    lines = list(shown.fom_lines())
    matches = [FOM.match(line) for line in lines]
    assert all(matches), [line for line in lines if not FOM.match(line)]
    result = {match[1]: (float(match[2]), match[3]) for match in matches}
    assert len(result) == len(lines), "no name twice"
    label = "adpsgd,ranks=4,slowdown=10x_on_rank_0,measure.target.loss=0.5,seed=0"
    run = next(run for run in shown.rows if run.trial.algorithm == "adpsgd")
    assert result[f"time_to_target[{label}]"] == (
        pytest.approx(run.target.seconds, rel=1e-5),
        "s",
    )
    missed = "time_to_target[allreduce,ranks=4,slowdown=none,measure.target.loss=1e-09"
    assert [v for n, (v, _) in result.items() if n.startswith(missed)] == [float("inf")]
    assert any("[localsgd,every=4,ranks=4," in name for name in result)
    assert any("[dpsgd,random-regular:2,ranks=4," in name for name in result)
    assert result["trials"] == (4.0, "count")
    assert result["trials_at_target"] == (3.0, "count")
    assert result["trials_failed"] == result["trials_invalid"] == (0.0, "count")


def test_no_time_to_target_without_a_target(tmp_path):
    text = "\n".join(standing(tmp_path, synthetic.make_trial(target=None)).fom_lines())
    assert "time_per_epoch[" in text
    assert "target" not in text


def test_trial_names_are_unique(tmp_path):
    runs = standing(
        tmp_path, synthetic.make_trial(), synthetic.make_trial(repeat=1)
    ).rows
    assert len(set(fom.trial_names(runs).values())) == 2
    double = [runs[0], runs[0]]
    assert not any("id=" in name for name in fom.trial_names(double[:1]).values())


def test_crashed_trial_is_counted_and_the_status_is_fail(tmp_path):
    folder = save_study(
        tmp_path, synthetic.make_trial(), synthetic.make_trial(repeat=1)
    )
    broken = folder / trial_id(synthetic.make_trial(repeat=1))
    (broken / "READY").unlink()
    (broken / "ERROR").write_text("rank 1 was killed")
    shown = read_report(folder).status()
    assert "FOM trials_failed 1 count" in list(shown.fom_lines())
    assert SENTINEL.match(shown.sentinel())[1] == "FAIL"


def test_status_line_ignores_the_order_of_trials():
    one, other = fom.sentinel(True, ["a", "b"]), fom.sentinel(True, ["b", "a"])
    assert one == other
    assert SENTINEL.match(one)[1] == "OK"
    assert SENTINEL.match(fom.sentinel(True, ["a", "c"]))[2] != SENTINEL.match(one)[2]


@pytest.mark.parametrize("columns", ["20", "300"])
def test_report_prints_unwrapped_lines_before_the_table(
    tmp_path, capsys, monkeypatch, columns
):
    monkeypatch.setenv("COLUMNS", columns)
    folder = save_study(tmp_path, synthetic.make_trial("adpsgd", factor=10.0))
    assert dispatch.main(["report", str(folder), "--out", str(tmp_path / "out")]) == 0
    lines = capsys.readouterr().out.splitlines()
    shown = next(k for k, line in enumerate(lines) if not line.startswith("FOM "))
    assert shown > 0
    assert all(FOM.match(line) for line in lines[:shown])
    assert not any(line.startswith("FOM ") for line in lines[shown:])
    assert SENTINEL.match(lines[-1])


def test_names_omit_tuned_settings():
    names = fom.trial_names(tuned_runs.straggler_study().rows, seeds=False).values()
    assert "localsgd,ranks=4,slowdown=none,id=" in ",".join(names)
    assert not any(".lr" in name or "every" in name for name in names)

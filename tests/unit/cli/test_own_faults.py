"""The messages and the exit status for a fault of the user's code."""

from dsgd_bench.cli import dispatch
from dsgd_bench.sweep.stages import FailedRunError


def test_an_error_names_the_users_function_and_no_shipped_study(tmp_path, capsys):
    (tmp_path / "own.py").write_text("make = 1\n")
    workload = f"{tmp_path}/own.py:make"
    assert dispatch.main(["plan", "sweep", "--workload", workload]) == 2
    error = capsys.readouterr().err
    assert error.startswith("dsgd-bench: problem setting workload is 'own.py:make'")


def test_a_failed_run_of_a_plan_has_the_status_of_a_failed_trial(monkeypatch):
    def fail(_):
        raise FailedRunError("the model broke")

    monkeypatch.setattr("dsgd_bench.study.resolution.resolve", fail)
    assert dispatch.main(["simulate", "sweep"]) == 1

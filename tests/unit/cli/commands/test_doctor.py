"""The ``doctor`` command."""

import pytest

from dsgd_bench import cli
from dsgd_bench.study import doctor


@pytest.mark.parametrize(("verdict", "status"), [("ok", 0), ("note", 0), ("bad", 1)])
def test_only_a_bad_verdict_fails(monkeypatch, capsys, verdict, status):
    diagnostic = doctor.Diagnostic("launcher", "mpiexec", verdict)
    monkeypatch.setattr(doctor, "diagnose", lambda *_: [diagnostic])
    assert cli.main(["doctor"]) == status
    assert capsys.readouterr().out.split()[-3:] == [verdict, "launcher", "mpiexec"]

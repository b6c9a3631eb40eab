"""Loading of the study that the command line names."""

from dsgd_bench import cli
from dsgd_bench.cli.study_input import read_study_and_machine
from dsgd_bench.spec.machine import Machine
from tests.support.small_study import small_study


def test_applies_overrides_and_then_selects_rank_counts(tmp_path):
    path = tmp_path / "tiny.toml"
    path.write_text(small_study())
    argv = ["run", str(path), "--set", "study.ranks=[2, 3]", "--ranks", "3"]
    study, machine = read_study_and_machine(cli.parser("run").parse_args(argv))
    assert {trial.ranks for trial in study.trials} == {3}
    assert machine == Machine()

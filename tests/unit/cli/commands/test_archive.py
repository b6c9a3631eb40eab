"""The ``archive`` command."""

from dsgd_bench import cli


def test_archiving_twice_adds_a_run_once(single_run, tmp_path, capsys):
    argv = ["archive", str(single_run), "--to", str(tmp_path / "archive.db")]
    assert cli.main(argv) == 0
    assert capsys.readouterr().out.startswith("1 run of ")
    assert cli.main(argv) == 0
    output = capsys.readouterr().out
    assert output.startswith("0 runs of ")
    assert "1 already archived" in output

"""The ``history`` command."""

from dsgd_bench import cli


def test_prints_a_table_per_archived_configuration(single_run, tmp_path, capsys):
    archive = str(tmp_path / "archive.db")
    assert cli.main(["archive", str(single_run), "--to", archive]) == 0
    capsys.readouterr()
    assert cli.main(["history", "--of", archive]) == 0
    heading = capsys.readouterr().out.splitlines()[0]
    assert "allreduce" in heading
    assert heading.endswith(":")

"""Error messages of the command line, and unusual output streams."""

import pytest

from dsgd_bench.cli import dispatch
from tests.support.untrusted_text import run_report_in_shell

pytestmark = pytest.mark.usefixtures("no_figures")


def test_control_characters_in_unknown_arguments_are_escaped(capsys):
    with pytest.raises(SystemExit):
        dispatch.main(["plan", "a.toml", "--no\x1b[31m"])
    assert r"unrecognized arguments: --no\x1b[31m" in capsys.readouterr().err


def test_error_is_one_line_for_any_input(capsys):
    assert dispatch.main(["report", "no\nsuch\x1b[31m folder"]) == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith(r"dsgd-bench: no\nsuch\x1b[31m folder does not exist")


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["ascii", "latin-1", "ascii:strict", "utf-16"])
def test_output_works_with_any_encoding(toy_study, tmp_path, encoding):
    process = run_report_in_shell(
        "{}", toy_study, tmp_path / "o", PYTHONIOENCODING=encoding
    )
    assert (process.returncode, process.stderr) == (0, b"")
    text = process.stdout.decode(encoding.partition(":")[0])
    assert text.splitlines()[-1].startswith("DSGD_BENCH_RESULT")
    assert "??" not in text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "status", "message"),
    [
        ("{} >&-", 0, ""),
        ("{} 2>&-", 0, ""),
        ("{} <&- >&- 2>&-", 0, ""),
        ("{} > /dev/full", 1, "cannot write to standard output (No space left"),
        ("{} 2> /dev/full", 0, ""),
        ("{} > /dev/full 2> /dev/full", 1, ""),
    ],
)
def test_closed_or_full_output_gives_at_most_one_error_line(
    toy_study, tmp_path, script, status, message
):
    process = run_report_in_shell(script, toy_study, tmp_path / "o")
    errors = process.stderr.decode()
    assert process.returncode == status, errors
    assert message in errors
    assert len(errors.splitlines()) == bool(message)
    assert (tmp_path / "o" / "report.md").exists()

"""The Rich console for untrusted text."""

from dsgd_bench.io.console import PlainConsole
from tests.support.untrusted_text import UNTRUSTED_TEXT, hidden_characters


def test_prints_markup_literally_on_one_line(capsys):
    PlainConsole(width=1000).print(UNTRUSTED_TEXT)
    (line,) = capsys.readouterr().out.splitlines()
    assert "[/b] [old] :b:" in line
    assert not hidden_characters(line)

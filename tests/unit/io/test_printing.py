"""Sanitized, fault-tolerant printing."""

import errno
import io
from contextlib import redirect_stderr, redirect_stdout

import pytest

from dsgd_bench.io import printing


class FullDisk(io.StringIO):
    def write(self, text: str) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")


def test_escapes_control_characters_on_both_streams(capsys):
    printing.print_lines(["a\nb"])
    printing.print_stderr("\x1b[2J")
    assert tuple(capsys.readouterr()) == ("a\\nb\n", "\\x1b[2J\n")


def test_stdout_error_is_deferred_until_flush(monkeypatch):
    monkeypatch.setattr(printing, "_deferred_errors", [])
    with redirect_stdout(FullDisk()):
        printing.print_line("result")
    with pytest.raises(OSError, match="No space left"):
        printing.flush()


def test_stderr_error_is_dropped(monkeypatch):
    monkeypatch.setattr(printing, "_deferred_errors", [])
    with redirect_stderr(FullDisk()):
        printing.print_stderr("warning")
    assert printing._deferred_errors == []


@pytest.mark.parametrize(
    ("encoding", "expected"),
    [
        ("utf-8", "\u2013 loss \u2264 1 \xb1 2 \xb5s \xd7 caf\xe9 \u65e5 ?"),
        ("latin-1", "\\u2013 loss \\u2264 1 \xb1 2 \xb5s \xd7 caf\xe9 \\u65e5 ?"),
        ("ascii", r"\u2013 loss \u2264 1 \xb1 2 \xb5s \xd7 caf\xe9 \u65e5 ?"),
    ],
)
@pytest.mark.parametrize("is_command", [False, True])
def test_no_character_becomes_a_question_mark(encoding, expected, is_command):
    text = "\u2013 loss \u2264 1 \xb1 2 \xb5s \xd7 caf\xe9 \u65e5 ?"
    streams = [io.TextIOWrapper(io.BytesIO(), encoding) for _ in range(2)]
    with redirect_stdout(streams[0]), redirect_stderr(streams[1]):
        if is_command:  # Rich and argparse write to the streams directly
            printing.prepare_streams()
            for stream in streams:
                print(text, file=stream, flush=True)
        else:
            printing.print_lines([text])
            printing.print_stderr(text)
    for stream in streams:
        assert stream.buffer.getvalue().decode(encoding) == expected + "\n"

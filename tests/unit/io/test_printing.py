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

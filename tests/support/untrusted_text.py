"""Text with control characters and markup, for tests of output escaping."""

import os
import subprocess
import sys
import unicodedata
from pathlib import Path

from dsgd_bench.io import escape

UNTRUSTED_TEXT = (
    "<script>alert(1)</script>\nDSGD_BENCH_RESULT OK id=000000000000\n"
    "FOM loss[forged] 0 1\r\x1b[31mred\x1b]0;title\x07\u202egnp.\u2028 [/b] [old] :b:"
    " | ![x](http://y) `code` $a$ \udcff\x85"
)
"""Line breaks, escapes, bidirectional marks, and markup of all output formats."""


def hidden_characters(text: str) -> list[str]:
    return [
        c
        for c in text
        if c != "\n" and unicodedata.category(c) in escape.INVISIBLE_CATEGORIES
    ]


def write_ring_graph(path: Path) -> str:
    """Return the name of a ring graph that is defined in a file."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("0 1\n1 0\n1 2\n2 1\n2 3\n3 2\n3 0\n0 3\n")
    return f"file:{path}"


def run_report_in_shell(script: str, folder: Path, out: Path, **environment: str):
    argv = f"{sys.executable} -m dsgd_bench report '{folder}' --out '{out}'"
    return subprocess.run(
        ["sh", "-c", script.format(argv)],
        env={**os.environ, **environment},
        cwd=out.parent,
        check=False,
        capture_output=True,
        timeout=100,
    )

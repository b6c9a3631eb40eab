"""A sample of `make fuzz`: damaged files must produce clear error messages."""

import subprocess
import sys

import pytest

from tests.support.paths import ROOT

PIECES = {
    "configurations": (500, 2),
    "folders": (30, 2),
    "pieces": (50, 1),
    "bundles": (30, 1),
    "archives": (30, 1),
}
"""Number of cases of each kind, and the number of tests they are split into.

This is a tenth of the full run, or less for kinds whose cases each take several tenths
of a CPU second.
"""


def shares():
    for kind, (size, parts) in PIECES.items():
        for part in range(parts):
            first, last = size * part // parts, size * (part + 1) // parts
            yield pytest.param(kind, first, last, id=f"{kind}-{part}")


@pytest.mark.slow
@pytest.mark.timeout(600)  # hundreds of commands, possibly on a busy machine
@pytest.mark.parametrize(("kind", "first", "last"), list(shares()))
def test_damaged_files_end_in_a_sentence(kind, first, last):
    words = ["--jobs", "1", "--only", f"{kind}:{first}-{last}"]
    done = subprocess.run(
        [sys.executable, ROOT / "tests" / "fuzz" / "fuzz.py", *words],
        check=False,
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert f"{kind}: {last - first} tried, 0 wrong" in done.stdout

"""Folders of the checkout that tests read."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

DATA = ROOT / "tests" / "data"
"""Files that earlier versions wrote."""

WITHOUT_MATPLOTLIB = ROOT / "tests" / "support" / "without_matplotlib"

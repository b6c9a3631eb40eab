"""The duration of the standard benchmark in the manual, against its estimate."""

import pytest

from tests.support.manual import import_script
from tests.support.paths import ROOT

PAGE = ROOT / "docs/how-to/standard.md"


@pytest.mark.slow
def test_the_page_quotes_the_estimate():
    minutes = sum(import_script("fixed_costs").estimate_minutes().values())
    assert f"an estimated {minutes:.0f} minutes" in PAGE.read_text()

"""The duration of the standard benchmark in the manual, against its estimate."""

import pytest

from tests.support.manual import import_script
from tests.support.paths import ROOT

PAGES = "README.md", "docs/results/standard.md"


@pytest.mark.slow
def test_the_pages_quote_the_estimate():
    minutes = sum(import_script("fixed_costs").estimate_minutes().values())
    for page in PAGES:
        assert f"an estimated {minutes:.0f} minutes" in (ROOT / page).read_text()

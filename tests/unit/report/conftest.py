"""Shared fixtures."""

import pytest

from tests.support.report_studies import save_study


@pytest.fixture
def study(tmp_path):
    """Return a small study that a test may damage."""
    return save_study(tmp_path / "results" / "smoke", repeats=1)

"""The runner of commands, whose reports have no figures in this folder."""

import pytest


@pytest.fixture
def dsgd_bench(dsgd_bench, no_figures):
    """Return the runner; a command that is given ``PYTHONPATH=""`` draws figures."""
    return dsgd_bench

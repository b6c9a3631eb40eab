"""Shared fixtures."""

import pytest

from tests.support import fake_slurm


@pytest.fixture
def fake(tmp_path, monkeypatch):
    """Install fake Slurm commands with scripted responses."""
    return fake_slurm.install_fake_slurm(tmp_path, monkeypatch)

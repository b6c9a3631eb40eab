"""Fixture that runs the CLI in a temporary folder."""

from pathlib import Path

import pytest

from tests.integration.cli.command_line import Command


@pytest.fixture
def dsgd_bench(tmp_path: Path) -> Command:
    return Command(tmp_path)

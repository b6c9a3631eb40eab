"""Fixture that runs the CLI in a temporary folder."""

from pathlib import Path

import pytest

from tests.integration.cli.command_line import CommandRunner


@pytest.fixture
def dsgd_bench(tmp_path: Path) -> CommandRunner:
    return CommandRunner(tmp_path)

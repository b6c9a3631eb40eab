"""Fixture that runs the CLI in a temporary folder."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.integration.cli.command_line import CommandRunner


@pytest.fixture
def dsgd_bench(tmp_path: Path) -> Iterator[CommandRunner]:
    with closing(CommandRunner(tmp_path)) as runner:
        yield runner

"""Tests of `dsgd_bench.host.environment`."""

import pytest

from dsgd_bench.errors import LaunchError
from dsgd_bench.host import environment


def test_missing_temporary_folder_is_a_launch_error(monkeypatch):
    def refuses(**_: str) -> None:
        raise FileNotFoundError(2, "No usable temporary directory found")

    monkeypatch.setattr("tempfile.TemporaryDirectory", refuses)
    with (
        pytest.raises(LaunchError, match="no temporary folder can be created"),
        environment.scratch_folder(),
    ):
        pass

"""Shared fixtures."""

import pytest

from dsgd_bench.config import read_study
from dsgd_bench.errors import ConfigError


@pytest.fixture
def study(tmp_path):
    """Return a function that writes a study file and reads it."""

    def read(text, overrides=()):
        path = tmp_path / "study.toml"
        path.write_text(text)
        return read_study(path, overrides)

    return read


@pytest.fixture
def error_message(study, tmp_path):
    """Return a function that gives the error message for an invalid study."""

    def read(text, overrides=()):
        with pytest.raises(ConfigError) as caught:
            study(text, overrides)
        error_text = str(caught.value)
        assert error_text.startswith(f"{tmp_path / 'study.toml'}: ")
        assert "\n" not in error_text
        return error_text

    return read

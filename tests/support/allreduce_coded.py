"""Helpers shared by several test files."""

import pytest

from dsgd_bench.exchanges.codecs import CODECS

every = pytest.mark.parametrize("name", CODECS)

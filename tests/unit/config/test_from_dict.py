"""Conversion of Python dictionaries to the types of TOML."""

import numpy as np
import pytest

from dsgd_bench.config import from_dict
from dsgd_bench.errors import ConfigError


def test_converts_arrays_tuples_and_ranges_to_lists():
    tables = from_dict.to_tables({"a": {"b": np.arange(2), "c": (1, range(2))}})
    assert tables == {"a": {"b": [0, 1], "c": [1, [0, 1]]}}
    assert type(tables["a"]["b"][0]) is int


@pytest.mark.parametrize("name", ["", "..", "a/b", 3])
def test_rejects_name_that_is_not_a_folder_name(name):
    with pytest.raises(ConfigError, match="valid folder name"):
        from_dict.check_name(name)

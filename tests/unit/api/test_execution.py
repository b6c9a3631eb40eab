"""Steps shared by the API and the recommender."""

from typing import Any

import numpy as np
import pytest

from dsgd_bench.api.execution import positive_int
from dsgd_bench.errors import ConfigError


def test_positive_int_accepts_numpy_integers():
    jobs: Any = np.int64(3)
    assert positive_int(jobs, "jobs") == 3


@pytest.mark.parametrize("value", [0, -1, 1.5, "many"])
def test_positive_int_names_the_invalid_argument(value):
    with pytest.raises(ConfigError, match="jobs"):
        positive_int(value, "jobs")

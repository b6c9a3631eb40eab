"""Contract violations and the assertions that raise them."""

import pickle

import numpy as np
import pytest

from dsgd_bench.testing.violations import (
    ContractError,
    assert_close,
    assert_steps_close,
    to_contract_error,
)


def test_message_names_location_and_worst_element():
    with pytest.raises(ContractError) as raised:
        assert_close("x", np.array([1.0, 3.0]), np.ones(2), 0.5, rank=1, step=2)
    assert (
        str(raised.value) == "rank 1, step 2: x in element 1 is 3, expected 1, off by 2"
    )
    assert str(pickle.loads(pickle.dumps(raised.value))) == str(raised.value)


def test_nan_is_never_within_tolerance():
    with pytest.raises(ContractError, match="is nan"):
        assert_close("x", np.nan, 0.0, np.inf)


def test_sequences_must_have_equal_length():
    with pytest.raises(ContractError, match="is 1, expected 2"):
        assert_steps_close("x", [np.ones(2)], [np.ones(2)] * 2)


def test_converted_exception_cites_source_line():
    with pytest.raises(ValueError, match="invalid literal") as raised:
        int("one")
    message = str(to_contract_error(raised.value, __file__, 0, 3))
    assert message.startswith("rank 0, step 3: raises ValueError: invalid literal")
    assert "(test_violations.py, line " in message

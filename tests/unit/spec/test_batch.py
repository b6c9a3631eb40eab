"""Batch system settings."""

import msgspec
import pytest

from dsgd_bench.spec.batch import LocalSpec, SafeString


@pytest.mark.parametrize(
    ("time", "seconds"), [("90", 5400), ("02:30:01", 9001), ("1-12:00:00", 129_600)]
)
def test_time_limit_in_seconds(time, seconds):
    assert LocalSpec(time=time).seconds == seconds


@pytest.mark.parametrize("text", ["a\nb", "a'b", "a\\b", ""])
def test_rejects_string_that_is_unsafe_in_a_script(text):
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert(text, SafeString)

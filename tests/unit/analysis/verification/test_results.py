"""Results of validity checks, and the helpers that compare numbers."""

from math import nan

from dsgd_bench.analysis.verification.results import (
    TrialVerification,
    check_at_least,
    check_at_most,
    check_equal,
)


def test_equality_allows_only_rounding():
    assert check_equal("sum", 0.1 + 0.2, 0.3, "bytes", "").passed
    assert not check_equal("sum", 1e9 + 1, 1e9, "bytes", "").passed


def test_limits_are_inclusive_and_reject_nan():
    for check in (check_at_most, check_at_least):
        assert check("time", 1.0, 1.0, "s", "").passed
        assert not check("time", nan, 1.0, "s", "").passed


def test_verification_lists_the_failed_checks():
    good, bad = (check_at_most("time", value, 1.0, "s", "") for value in (0.5, 2.0))
    assert TrialVerification("id", "label", (good, bad)).failed == (bad,)
    assert (bad.found, bad.expected) == ("2 s", "<= 1")

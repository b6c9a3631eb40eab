"""Detection of recorded series that do not span a trial."""

from dsgd_bench.analysis.recorded_series import ending_before, starting_after


def speeds(*entries):
    return {"slowdown.speeds": entries}


def test_finds_series_that_ends_before_the_trial():
    settings = speeds("0,0,8", "60,0,1")
    (series,) = ending_before(100.0, settings)
    assert (series.key, series.last) == ("slowdown.speeds", 60.0)
    assert ending_before(30.0, settings) == []


def test_constant_series_never_ends():
    assert ending_before(100.0, speeds("0,0,8")) == []


def test_finds_series_that_starts_after_the_trial():
    settings = speeds("500,0,8")
    assert [series.first for series in starting_after(100.0, settings)] == [500.0]
    assert starting_after(600.0, settings) == []

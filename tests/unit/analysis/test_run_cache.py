"""The cache of traces changes no report, and keeps nothing outdated."""

import pytest

from dsgd_bench.analysis import run_cache
from dsgd_bench.errors import TraceError
from dsgd_bench.report import read_report
from dsgd_bench.study.process_pool import SilentDisplay
from dsgd_bench.study.simulation import simulate_study
from dsgd_bench.trace.reader import Trace
from tests.support.studies.trial_folders import tiny_study


@pytest.fixture
def path(tmp_path):
    simulate_study(tiny_study(1), tmp_path, SilentDisplay())
    return next(tmp_path.rglob("trace.h5"))


def test_a_report_reads_no_cached_trace_again(path, monkeypatch):
    expected = read_report(path.parent).format_body(80, is_full=True)
    with run_cache.enabled():
        run_cache.preload(path)
        monkeypatch.setattr(Trace, "__init__", None)
        assert read_report(path.parent).format_body(80, is_full=True) == expected
    with pytest.raises(TypeError):  # the cache has ended, so it calls `__init__`
        run_cache.read_digest(path)


def test_a_changed_file_is_read_again(path):
    with run_cache.enabled():
        assert run_cache.read_digest(path) is run_cache.read_digest(path)
        path.write_bytes(path.read_bytes()[1:])
        with pytest.raises(TraceError):
            run_cache.read_digest(path)

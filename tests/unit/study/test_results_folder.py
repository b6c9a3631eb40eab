"""Write check and file system clock of a results folder."""

import time

import pytest

from dsgd_bench.errors import TraceError
from dsgd_bench.study import results_folder


def test_checks_leave_no_file(tmp_path):
    results_folder.check_writable(tmp_path)
    assert results_folder.current_time(tmp_path) == pytest.approx(time.time(), abs=60)
    assert list(tmp_path.iterdir()) == []


def test_unwritable_folder_error_names_the_option(tmp_path):
    with pytest.raises(TraceError, match=r"missing cannot be written .* --results"):
        results_folder.check_writable(tmp_path / "missing")

"""Lookup of the cuBLAS library among the loaded shared objects."""

import pytest

from dsgd_bench.arrays.cublas import find_loaded_library
from dsgd_bench.errors import ConfigError

MAPS = """\
7f00-7f01 rw-p 00000000 00:00 0 [heap]
7f01-7f02 r-xp 00000000 08:01 1 /opt/cuda/libcublasLt.so.12
7f02-7f03 r-xp 00000000 08:01 2 /opt/my cuda/libcublas.so.12
"""


def test_finds_library_by_file_name_prefix(tmp_path):
    (tmp_path / "maps").write_text(MAPS)
    path = find_loaded_library("libcublas.so", tmp_path / "maps")
    assert path == "/opt/my cuda/libcublas.so.12"


def test_reports_library_that_is_not_loaded(tmp_path):
    (tmp_path / "maps").write_text(MAPS)
    with pytest.raises(ConfigError, match="libcudnn is not loaded"):
        find_loaded_library("libcudnn", tmp_path / "maps")

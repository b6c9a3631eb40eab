"""Parsing and validation of TOML study files and machine files."""

from dsgd_bench.config.checks import check
from dsgd_bench.config.machine import read_machine
from dsgd_bench.config.study import (
    check_measured,
    listed,
    on_ranks,
    read_study,
)

__all__ = [
    "check",
    "check_measured",
    "listed",
    "on_ranks",
    "read_machine",
    "read_study",
]

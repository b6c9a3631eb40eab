"""Parsing and validation of TOML study files and machine files."""

from dsgd_bench.config.checks import check_trial
from dsgd_bench.config.machine import read_machine
from dsgd_bench.config.study import (
    check_measured,
    read_study,
    select_listed,
    select_ranks,
)

__all__ = [
    "check_measured",
    "check_trial",
    "read_machine",
    "read_study",
    "select_listed",
    "select_ranks",
]

"""Expected differences between earlier bundles and current reports."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

from dsgd_bench.report.export.bundle_revisions import (
    differs_only_in_format,
    has_new_method,
)
from tests.support.timed_runs import timed_run


def studies(*, legacy) -> Any:
    row = timed_run("allreduce", 0, 1.0)
    row = replace(row, target=replace(row.target, legacy=legacy))
    return [SimpleNamespace(rows=[row])]


def test_rule_versions_and_null_are_only_formatting():
    assert differs_only_in_format("swift", "swift, rule 1")
    assert differs_only_in_format(float("inf"), None)
    assert not differs_only_in_format("swift", "sgp")
    assert not differs_only_in_format(1.5, None)


def test_only_statistics_of_legacy_runs_have_a_new_method():
    assert has_new_method("configuration 1, told", studies(legacy=True))
    assert not has_new_method("configuration 1, told", studies(legacy=False))
    assert not has_new_method("configuration 1, loss [1]", studies(legacy=True))
    assert not has_new_method("points[0].each[0].told", studies(legacy=True))

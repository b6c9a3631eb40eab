"""An invalid value in any trace variable is reported with the variable's name."""

from typing import Any

import h5py
import numpy as np
import pytest
from msgspec import structs

from dsgd_bench import report
from dsgd_bench.analysis.verification import value_ranges
from dsgd_bench.analysis.verification.invariants import verify_trace
from dsgd_bench.analysis.verification.value_ranges import RULES
from dsgd_bench.errors import TraceError
from dsgd_bench.spec.failures import FailuresSpec
from dsgd_bench.trace import legacy, reader
from dsgd_bench.trace.variables import PER_STEP, VARIABLES
from tests.support.studies.simulated import simulated
from tests.support.studies.verified_trials import (
    PROVENANCE,
    finished_trial,
    straggler_trial,
)
from tests.support.sweeps import sweep

for_each_variable = pytest.mark.parametrize("name", VARIABLES)

REQUIRED = [name for name, rule in RULES.items() if rule.required]

BOUNDED = [name for name, rule in RULES.items() if rule.low > -np.inf]

FINITE = [name for name, rule in RULES.items() if not rule.infinite]

INTEGER = [name for name, rule in RULES.items() if rule.integer]


@pytest.fixture(scope="module")
def path(tmp_path_factory):
    """A trial with a segment, although its failure comes after the end."""
    failures = FailuresSpec(events=("100,0,down",), stall_seconds=1.0)
    trial = structs.replace(straggler_trial("adpsgd"), failures=failures)
    return simulated(
        trial, tmp_path_factory.mktemp("trial"), provenance=PROVENANCE
    ).path


class PatchedTrace:
    """A trace with one variable replaced."""

    def __init__(self, path, name, value):
        self._trace, self._name, self._value = reader.open_trace(path), name, value

    def __getattr__(self, name):
        return getattr(self._trace, name)

    def __getitem__(self, name):
        if name != self._name:
            return self._trace[name]
        result = np.array(self._trace[name], float)
        result[(0,) * result.ndim] = self._value
        return result


def failed_checks_with(path, name, value):
    changed: Any = PatchedTrace(path, name, value)
    result = verify_trace(changed)
    return {check.name for check in result.failed}


def test_every_variable_has_a_rule():
    assert RULES.keys() == VARIABLES.keys()


@pytest.mark.parametrize("name", BOUNDED)
@pytest.mark.slow
def test_reports_value_below_its_range(path, name):
    assert f"variable {name}" in failed_checks_with(path, name, -1.0)


@pytest.mark.parametrize("name", FINITE)
def test_reports_infinite_value(path, name):
    assert f"variable {name}" in failed_checks_with(path, name, np.inf)


@pytest.mark.parametrize("name", REQUIRED)
def test_reports_missing_required_value(path, name):
    assert f"variable {name}" in failed_checks_with(path, name, np.nan)


@pytest.mark.parametrize("name", INTEGER)
def test_reports_fractional_count(path, name):
    assert f"variable {name}" in failed_checks_with(path, name, 0.5)


@for_each_variable
@pytest.mark.slow
def test_wrong_shape_is_rejected_on_opening(tmp_path, path, name):
    other = tmp_path / "trace.h5"
    other.write_bytes(path.read_bytes())
    with h5py.File(other, "r+") as file:
        shape = file[name].shape
        del file[name]
        file[name] = np.zeros((shape[0] + 1, *shape[1:]))
    with pytest.raises(TraceError, match=f"variable .*{name}|{name} has "):
        reader.open_trace(other)


@for_each_variable
@pytest.mark.slow
def test_reports_missing_variable_unless_it_is_optional(tmp_path, path, name):
    other = tmp_path / "trace.h5"
    other.write_bytes(path.read_bytes())
    with h5py.File(other, "r+") as file:
        del file[name]
    result = [
        each[0] for each in value_ranges.find_invalid_values(reader.open_trace(other))
    ]
    if name.startswith(("marker_", "staging", "kernel_", "rdma_", "compil")) or (
        name
        in legacy.OPTIONAL_COLUMNS + legacy.VALIDATION_VARIABLES + legacy.CPU_VARIABLES
    ):
        assert result == []
    else:
        assert name in " ".join(result)


@pytest.mark.parametrize("name", [n for n, v in VARIABLES.items() if v[0] == PER_STEP])
def test_reports_value_after_the_last_step(path, name):
    result = reader.open_trace(path)
    result._arrays["steps_done"][1] -= 1
    assert np.isfinite(result["duration"][1, -1])
    result._arrays[name][1, -1] = 1.0
    assert f"variable {name}" in {check.name for check in verify_trace(result).failed}


def test_reports_staleness_without_a_gradient(path):
    result = reader.open_trace(path)
    result._arrays["samples"][2, 3] = 0.0
    assert "variable staleness" in {check.name for check in verify_trace(result).failed}


def test_reports_more_steps_than_recorded(path):
    assert "variable steps_done" in failed_checks_with(path, "steps_done", 1000.0)


def test_reports_decreasing_evaluation_times(path):
    result = reader.open_trace(path)
    result._arrays["moment_time"][:] = result["moment_time"][::-1].copy()
    assert "variable moment_time" in {
        check.name for check in verify_trace(result).failed
    }


def test_reports_elapsed_time_shorter_than_the_steps(path):
    assert "variable elapsed" in failed_checks_with(path, "elapsed", 1e-4)


@pytest.mark.parametrize("name", ["waited_for", "pair_rank", "pair_partner", "node"])
def test_reports_nonexistent_rank(path, name):
    assert f"variable {name}" in failed_checks_with(path, name, 1e6)


@pytest.mark.slow
def test_report_names_the_invalid_variable(tmp_path):
    place = finished_trial(tmp_path, "adpsgd")
    with h5py.File(place, "r+") as file:
        file["waited_for"][0, 0] = 1e18  # not a plausible rank
    result = report.write_report(tmp_path)
    assert result.status().invalid
    assert "variable waited_for" in " ".join(result.terminal(columns=200).split())


@pytest.mark.slow
@pytest.mark.parametrize("value", [np.nan, np.inf, -np.inf, 1e308, -1.0, 0.0])
def test_report_is_printed_for_any_value(tmp_path, monkeypatch, value):
    """The trace usually fails verification, but is still reported."""
    monkeypatch.setattr(
        "dsgd_bench.report.report.find_spec", lambda name: None
    )  # no figures
    place = finished_trial(tmp_path, "adpsgd")
    undamaged = place.read_bytes()
    for name in sweep(VARIABLES):
        place.write_bytes(undamaged)
        with h5py.File(place, "r+") as file:
            file[name][...] = value
        result = report.write_report(tmp_path, out=tmp_path / "out")
        assert "adpsgd" in result.terminal(columns=200), name
        assert [*result.status().fom_lines()], name
        list(result.status().mllog())

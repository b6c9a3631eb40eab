"""The type-checked view of a trace's provenance."""

import msgspec
import pytest

from dsgd_bench.analysis.metrics.run_environment import RunEnvironment


def test_fields_are_found_at_any_depth():
    environment = RunEnvironment.of({"host": {"cores_allowed": 16}, "cores": 2})
    assert environment == RunEnvironment(cores=2, cores_allowed=16)


def test_rejects_value_of_the_wrong_type():
    with pytest.raises(msgspec.ValidationError, match="cores"):
        RunEnvironment.of({"cores": "many"})

"""Permission to run the plug-ins that a trace names."""

import pytest
from msgspec import structs

from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.trial import AlgorithmSpec
from dsgd_bench.tools.replay.plugin_trust import permit_plugins


def test_rejects_a_plugin_whose_source_is_not_in_the_trace(results):
    trace = results.recorded.trace
    permit_plugins(trace, run_plugins=False)  # a built-in algorithm needs no permission
    trace.trial = structs.replace(trace.trial, algorithm=AlgorithmSpec("mine@0123abcd"))
    with pytest.raises(ConfigError, match="lacks the source of the plug-in mine@"):
        permit_plugins(trace, run_plugins=True)

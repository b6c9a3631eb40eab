"""The ``simulate`` command."""

import tomllib

from dsgd_bench import cli
from dsgd_bench.cli.commands.simulate import _resampling_override


def test_resampling_override_quotes_the_trace_path():
    path = 'odd "name", here/trace.h5'
    compute = tomllib.loads(_resampling_override(path))["compute"]
    assert (compute["mode"], compute["trace"]) == ("resampled", path)


def test_rejects_an_invalid_seed(command):
    status, error = command("simulate", "smoke", "--seed", "-1")
    assert status == cli.USAGE_ERROR
    assert "--seed: '-1' is not an integer" in error

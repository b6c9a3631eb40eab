"""The ``simulate`` command."""

import tomllib

from dsgd_bench import cli
from tests.support.studies.command_requests import (
    parse_request,
)


def test_resampling_override_quotes_the_trace_path():
    path = 'odd "name", here/trace.h5'
    (change,) = parse_request("simulate", "smoke", "--compute-from", path).changes
    compute = tomllib.loads(change)["compute"]
    assert (compute["mode"], compute["trace"]) == ("resampled", path)


def test_rejects_an_invalid_seed(command):
    status, error = command("simulate", "smoke", "--seed", "-1")
    assert status == cli.USAGE_ERROR
    assert "--seed: '-1' is not an integer" in error

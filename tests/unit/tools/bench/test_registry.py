"""The registry of benchmarks."""

import pytest

from dsgd_bench.tools.bench.registry import BENCHMARKS


@pytest.mark.parametrize("name", BENCHMARKS)
def test_name_matches_the_usage_line_of_the_options(name, capsys):
    with pytest.raises(SystemExit):
        BENCHMARKS[name].options.from_argv(["--help"])
    assert capsys.readouterr().out.startswith(f"usage: dsgd-bench bench {name} ")

"""OSU-style options that all benchmarks share."""

import argparse

import pytest

from dsgd_bench.spec.argument_types import MIB
from dsgd_bench.tools.bench.averaging import AverageOptions
from dsgd_bench.tools.bench.options import parse_size_range
from dsgd_bench.tools.bench.recording import RecordingOptions


@pytest.mark.parametrize("text", ["", "0", "-4", "4X", "M", "8M:4M", "1:2:3"])
def test_rejects_invalid_size_range(text):
    with pytest.raises(argparse.ArgumentTypeError):
        parse_size_range(text)


def test_size_range_doubles_up_to_the_maximum():
    assert parse_size_range("1K:5K") == (1024, 2048, 4096, 5120)
    assert parse_size_range("1K:4K") == (1024, 2048, 4096)
    assert parse_size_range("4M") == (4 * MIB,)


def test_parses_osu_style_flags():
    argv = ["-i", "7", "-x", "2", "-m", "4K:8K", "-z", "99,50", "-f"]
    options = AverageOptions.from_argv(argv)
    assert (options.iterations, options.warm_up) == (7, 2)
    assert options.sizes == (4096, 8192)
    assert options.percentiles == (99.0, 50.0)
    assert options.full
    assert options.argv == tuple(argv)


def test_empty_argv_gives_the_defaults():
    assert AverageOptions.from_argv([]) == AverageOptions()
    assert RecordingOptions.from_argv([]) == RecordingOptions()


@pytest.mark.parametrize(
    "argv", [["-i", "0"], ["-x", "-1"], ["-m", "x"], ["-z", "101"]]
)
def test_invalid_option_exits_with_status_2(argv, capsys):
    with pytest.raises(SystemExit) as exit_info:
        AverageOptions.from_argv(argv)
    assert exit_info.value.code == 2
    assert argv[0] in capsys.readouterr().err

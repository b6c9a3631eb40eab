"""Arguments of the ``recommend`` command."""

import argparse

import pytest

from dsgd_bench.cli.commands import recommend


def parse(*argv):
    parser = argparse.ArgumentParser()
    recommend.add_parser(parser.add_subparsers())
    return parser.parse_args(["recommend", "--ranks", "2", *argv])


@pytest.mark.parametrize(
    ("flag", "text", "value"),
    [
        ("model-bytes", "4096B", 4096),
        ("model-bytes", "7", 7),
        ("model-bytes", "100mb", 100 * 2**20),
        ("model-bytes", "1.5GiB", 3 * 2**29),
        ("model-bytes", "14e9", 14 * 10**9),
        ("model-bytes", "1T", 2**40),
        ("bandwidth", "2.5g", 2.5e9),
        ("bandwidth", "1.00E+09", 1e9),
        ("bandwidth", "25 Gbit/s", 25e9),
        ("bandwidth", "100Mbps", 1e8),
        ("links", "2:100Mb/s", (2, 1e8)),
        ("latency", "50us", 5e-5),
        ("latency", "50\N{MICRO SIGN}s", 5e-5),
        ("gradient-time", "300ms", 0.3),
        ("gradient-time", "0.3", 0.3),
    ],
)
def test_values_accept_units(flag, text, value):
    assert getattr(parse(f"--{flag}", text), flag.replace("-", "_")) == value


@pytest.mark.parametrize(
    ("flag", "text", "message"),
    [
        ("model-bytes", "7B", "7 billion parameters, but the size is in bytes"),
        ("model-bytes", "405b", "write 810e9 for 16-bit or 1620e9 for 32-bit"),
        ("model-bytes", "1.5B", "1.5 billion parameters"),
        ("map", "bytes=7B:70B,bandwidth", "7 billion parameters"),
        ("model-bytes", "1.000", "is not a size"),
        ("model-bytes", "1,5G", "is not a size"),
        ("model-bytes", "1e400", "is not a size"),
        ("model-bytes", "nan", "is not a size"),
        ("bandwidth", "10GB/s", "bytes per second"),
        ("bandwidth", "10gb", "bytes per second"),
        ("bandwidth", "10", "is not a bit rate from 1000"),
        ("bandwidth", "25000", "has no unit: write 25000M for Mbit/s"),
        ("latency", "5m", "is not a number of seconds"),
        ("gradient-time", "2min", "the unit may be s, ms, us or ns"),
        ("gradient-time", "0,3", "is not a number of seconds"),
    ],
)
def test_rejects_ambiguous_value(capsys, flag, text, message):
    with pytest.raises(SystemExit):
        parse(f"--{flag}", text)
    assert message in capsys.readouterr().err

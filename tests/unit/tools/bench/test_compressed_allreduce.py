"""``bench codecs`` on several ranks."""

import pytest

from dsgd_bench.exchanges.codecs import CODECS
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.fabric.virtual.network import AdversarialNetwork
from dsgd_bench.tools.bench import codecs
from tests.support.benchmark_output import parse_foms


def test_speedup_follows_the_compression_ratio_on_a_slow_network(capsys):
    argv = ["-n", "3", "-m", "64K", "-i", "2", "-x", "0"]
    options = codecs.CodecOptions.from_argv(argv)
    World(3, AdversarialNetwork(latency=1e-6, bandwidth=1e6)).run(
        lambda fabric: codecs.benchmark_codecs(fabric, options)
    )
    lines = capsys.readouterr().out.splitlines()
    assert lines[-1] == " ".join(["dsgd-bench bench codecs", *argv])
    foms = parse_foms(lines)
    assert foms.keys() == {f"mean_times_faster_{name}_64KiB" for name in CODECS}
    # at 1 MB/s, only the message size matters
    whole, halved, bits = (
        foms[f"mean_times_faster_{name}_64KiB"][0]
        for name in ("none", "bfloat16", "sign")
    )
    assert halved == pytest.approx(2 * whole, rel=0.01)
    assert bits == pytest.approx(32 * whole, rel=0.05)

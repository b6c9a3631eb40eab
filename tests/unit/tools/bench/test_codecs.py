"""Codec throughput of ``bench codecs``."""

from dsgd_bench.arrays import compiled
from dsgd_bench.exchanges.codecs import CODECS
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.spec.argument_types import MIB
from dsgd_bench.tools.bench import codecs
from tests.support.benchmark_output import parse_foms


def test_times_every_codec_against_a_copy(capsys):
    argv = ["-m", "64K:128K", "-i", "3", "-x", "0", "-z", "90", "--no-torch"]
    options = codecs.CodecOptions.from_argv(argv)
    World(1).run(lambda fabric: codecs.benchmark_codecs(fabric, options))
    lines = capsys.readouterr().out.splitlines()
    assert lines[0].startswith("# dsgd-bench codecs")
    assert lines[-1] == " ".join(["dsgd-bench bench codecs", *argv])
    assert f"# Kernel path: {compiled.current_path()}" in lines
    foms = parse_foms(lines)
    assert foms.keys() == {
        f"{way}_share_{name}_{size}"
        for way in ("encode", "decode")
        for name in (*CODECS, "top_sparse")
        for size in ("64KiB", "128KiB")
    }
    assert all(share > 0 and unit == "%" for share, unit in foms.values())


def test_throughput_counts_uncompressed_bytes():
    timings = codecs.CodecTimings(
        "sign", 4 * MIB, MIB // 8, [4e-3] * 3, [2e-3] * 3, [1e-3] * 3
    )
    heading, row, *lines = codecs.format_results([timings], codecs.CodecOptions())
    cells = dict(zip(heading.removeprefix("# ").split(), row.split(), strict=True))
    assert cells["Encoded(%)"] == "3.12"
    assert [cells[f"{way}(GB/s)"] for way in ("Copy", "Encode", "Decode")] == [
        "4.194", "1.049", "2.097",
    ]  # fmt: skip
    assert parse_foms(lines)["encode_share_sign_4MiB"] == (25.0, "%")
    assert parse_foms(lines)["decode_share_sign_4MiB"] == (50.0, "%")

"""The codec benchmark's comparison with PyTorch."""

import numpy as np
import pytest

from dsgd_bench.exchanges.codecs import CODECS, allocate_encoded
from dsgd_bench.tools.bench import codecs

torch_reference = pytest.importorskip(
    "dsgd_bench.tools.bench.torch_reference",
    reason="PyTorch is an extra, and not installed here",
    exc_type=ImportError,
)


@pytest.mark.parametrize("name", ["fp16", "bfloat16", "topk"])
def test_pytorch_computes_the_same_result(name):
    x = np.random.default_rng(0).standard_normal(1000, np.float32)
    expected, actual = np.ones((2, x.size), np.float32)
    codec = CODECS[name](x, 0.1)
    encoded = allocate_encoded(codec, x)
    codec.encode(x, encoded, 0)
    codec.decode(encoded, expected, 0)
    operations = torch_reference.make_codec_operations(name, x, actual, 0.1)
    operations["encode"]()
    operations["decode"]()
    np.testing.assert_array_equal(actual, expected)


def test_table_compares_the_codecs_that_pytorch_has():
    options = codecs.CodecOptions(iterations=2, warm_up=0)
    timings = codecs.measure(1 << 16, options, torch_reference.make_codec_operations)
    heading, *rows = codecs.format_results(timings, options)[: 1 + len(timings)]
    column = heading.split()[1:].index("Encode/PyTorch(%)")
    compared = {row.split()[0] for row in rows if row.split()[column] != "-"}
    assert compared == {"fp16", "bfloat16", "topk", "top_sparse"}

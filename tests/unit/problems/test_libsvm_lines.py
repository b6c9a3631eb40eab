"""The line reader behind the LIBSVM parser."""

import codecs
import gzip
import io

import pytest

from dsgd_bench.problems.libsvm_lines import LibsvmLines


@pytest.mark.parametrize("encode", [bytes, gzip.compress])
def test_strips_byte_order_mark_and_any_line_ending(encode):
    content = encode(codecs.BOM_UTF8 + b"1 1:1\r\n0 1:2\r1 1:3\n")
    assert list(LibsvmLines(io.BytesIO(content))) == [b"1 1:1", b"0 1:2", b"1 1:3"]


def test_explanation_quotes_the_last_line_and_recognizes_csv():
    lines = LibsvmLines(io.BytesIO(b"1 1:1\n0,2,3\n"))
    list(lines)
    assert lines.explain(ValueError()).startswith('line 2 is "0,2,3": this is CSV')

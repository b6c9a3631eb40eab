"""Byte and flop counts of the operations of ``bench kernels``."""

from dsgd_bench.arrays import HOST
from dsgd_bench.tools.bench.kernel_cases import product_cases, vector_cases


def test_vector_cases_count_each_read_and_write_once():
    nbytes = {case.name: case.nbytes for case in vector_cases(HOST, 4096, "float32")}
    assert nbytes["axpy"] == 3 * 4096
    assert nbytes["average both"] == 4 * 4096
    assert nbytes["update"] == nbytes["momentum"] == 5 * 4096
    assert nbytes["AdamW"] == 7 * 4096


def test_first_product_is_the_square_reference():
    square = next(product_cases(HOST, "float64", 8))
    assert (square.operations, square.nbytes) == (2 * 8**3, 3 * 8 * 8 * 8)

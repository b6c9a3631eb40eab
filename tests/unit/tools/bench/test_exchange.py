"""Output of ``bench exchange``."""

from dsgd_bench.tools.bench.exchange import (
    MPI,
    RAW,
    SHARED,
    ExchangeOptions,
    ExchangeTimings,
    format_results,
)
from tests.support.benchmark_output import parse_foms


def test_foms_divide_the_shared_memory_time_by_each_reference():
    seconds = {SHARED: [2.0] * 5, MPI: [8.0] * 5, RAW: [1.0] * 5}
    lines = format_results([ExchangeTimings("mix", 1024, seconds)], ExchangeOptions())
    assert parse_foms(lines) == {
        "exchange_mix_over_mpi_1KiB": (0.25, "1"),
        "exchange_mix_over_bare_1KiB": (2.0, "1"),
    }

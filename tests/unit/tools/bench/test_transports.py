"""Output of ``bench transports``."""

from dsgd_bench.tools.bench.transports import (
    TransportOptions,
    TransportTimings,
    format_results,
)
from tests.support.benchmark_output import parse_foms

TIMINGS = TransportTimings("all-reduce", 1024, "gpu-aware", [0.001, 0.002, 0.009])


def test_fom_is_the_median_time():
    foms = parse_foms(format_results([TIMINGS], TransportOptions()))
    assert foms == {"transport_all_reduce_gpu_aware_1KiB": (2.0, "ms")}


def test_json_row_has_the_released_keys():
    assert list(TIMINGS.to_json()) == ["operation", "nbytes", "way", "seconds"]

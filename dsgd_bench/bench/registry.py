"""Registry of the benchmarks that ``dsgd-bench bench NAME`` runs."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from dsgd_bench.bench.averaging import AverageOptions, benchmark_averaging
from dsgd_bench.bench.codecs import CodecOptions, benchmark_codecs
from dsgd_bench.bench.exchange import ExchangeOptions, benchmark_exchanges
from dsgd_bench.bench.gradients import ProblemOptions, benchmark_gradients
from dsgd_bench.bench.kernels import KernelOptions, benchmark_kernels
from dsgd_bench.bench.links import LinkOptions, benchmark_links
from dsgd_bench.bench.recording import RecordingOptions, benchmark_recording
from dsgd_bench.bench.simulator import SimulatorOptions, benchmark_simulator
from dsgd_bench.bench.startup import StartupOptions, benchmark_startup
from dsgd_bench.bench.steps import StepOptions, benchmark_steps
from dsgd_bench.bench.transports import TransportOptions, benchmark_transports


@dataclass(frozen=True)
class Benchmark:
    """One benchmark: its options class and the function that every rank runs.

    Attributes
    ----------
    options : type
        Class with a method ``from_argv(words)``, whose result gives the number of
        ``ranks`` and optionally the ``threads`` per rank. If ``ranks`` is 0, the
        benchmark launches its own ranks.
    run : callable
        Collective function ``rank(fabric, options)``; rank 0 prints. If ``ranks`` is 0,
        it is called as ``rank(None, options)`` in the command's own process.
    summary : str
        One-line description.
    """

    options: type[Any]
    run: Callable[[Any, Any], None]
    summary: str


BENCHMARKS = {
    "average": Benchmark(
        AverageOptions, benchmark_averaging, "pairwise averaging against bare MPI calls"
    ),
    "codecs": Benchmark(
        CodecOptions, benchmark_codecs, "compressing vectors against copying them"
    ),
    "exchange": Benchmark(
        ExchangeOptions,
        benchmark_exchanges,
        "exchanges in shared memory against the MPI library",
    ),
    "kernels": Benchmark(
        KernelOptions,
        benchmark_kernels,
        "operations on models and layers against the hardware",
    ),
    "links": Benchmark(
        LinkOptions, benchmark_links, "bare traffic between ranks against the line"
    ),
    "recording": Benchmark(
        RecordingOptions,
        benchmark_recording,
        "what the trace costs, and whether it adds up",
    ),
    "problems": Benchmark(
        ProblemOptions, benchmark_gradients, "gradients against the floor and PyTorch"
    ),
    "simulator": Benchmark(
        SimulatorOptions,
        benchmark_simulator,
        "worker-steps and events per second, and memory",
    ),
    "startup": Benchmark(
        StartupOptions,
        benchmark_startup,
        "a trial of one step against importing libraries",
    ),
    "steps": Benchmark(
        StepOptions, benchmark_steps, "steps against gradients and bare MPI calls"
    ),
    "transports": Benchmark(
        TransportOptions,
        benchmark_transports,
        "models from GPU to GPU, every way that works",
    ),
}
"""Benchmarks by name."""

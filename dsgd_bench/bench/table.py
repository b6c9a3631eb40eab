"""Registry of the benchmarks that ``dsgd-bench bench NAME`` runs."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from dsgd_bench.bench.averaging import AverageOptions, average
from dsgd_bench.bench.codecs import CodecOptions, codecs
from dsgd_bench.bench.exchange import ExchangeOptions, exchange
from dsgd_bench.bench.gradient_options import ProblemOptions
from dsgd_bench.bench.gradient_times import gradients
from dsgd_bench.bench.kernel_floor import KernelOptions, kernels
from dsgd_bench.bench.record import RecordingOptions, recording
from dsgd_bench.bench.simulator import SimulatorOptions, simulator
from dsgd_bench.bench.startup import StartupOptions, startup
from dsgd_bench.bench.steps import StepOptions, steps
from dsgd_bench.bench.traffic import LinkOptions, links
from dsgd_bench.bench.transports import TransportOptions, transports


@dataclass(frozen=True)
class Benchmark:
    """One benchmark: its options class and the function that every rank runs.

    Attributes
    ----------
    options : type
        Class with a method ``from_argv(words)``, whose result gives the number of
        ``ranks`` and optionally the ``threads`` per rank. If ``ranks`` is 0, the
        benchmark launches its own ranks.
    rank : callable
        Collective function ``rank(fabric, options)``; rank 0 prints. If ``ranks`` is 0,
        it is called as ``rank(None, options)`` in the command's own process.
    summary : str
        One-line description.
    """

    options: type[Any]
    rank: Callable[[Any, Any], None]
    summary: str


BENCHMARKS = {
    "average": Benchmark(
        AverageOptions, average, "pairwise averaging against bare MPI calls"
    ),
    "codecs": Benchmark(
        CodecOptions, codecs, "compressing vectors against copying them"
    ),
    "exchange": Benchmark(
        ExchangeOptions, exchange, "exchanges in shared memory against the MPI library"
    ),
    "kernels": Benchmark(
        KernelOptions, kernels, "operations on models and layers against the hardware"
    ),
    "links": Benchmark(
        LinkOptions, links, "bare traffic between ranks against the line"
    ),
    "recording": Benchmark(
        RecordingOptions, recording, "what the trace costs, and whether it adds up"
    ),
    "problems": Benchmark(
        ProblemOptions, gradients, "gradients against the floor and PyTorch"
    ),
    "simulator": Benchmark(
        SimulatorOptions, simulator, "worker-steps and events per second, and memory"
    ),
    "startup": Benchmark(
        StartupOptions, startup, "a trial of one step against importing libraries"
    ),
    "steps": Benchmark(
        StepOptions, steps, "steps against gradients and bare MPI calls"
    ),
    "transports": Benchmark(
        TransportOptions, transports, "models from GPU to GPU, every way that works"
    ),
}
"""Benchmarks by name."""
